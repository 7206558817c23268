/**
 * What S3 and stores like it tell (https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-content-structure.html), also by EventBridge
 * (https://docs.aws.amazon.com/AmazonS3/latest/userguide/ev-events.html). MinIO, Ceph and versitygw send the same records by themselves.
 * Keys in records are URL-encoded, with a plus for a space; versitygw leaves them as they are.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { ToldChange, ToldMessage } from "./change-notices.ts";
import { fields } from "./fields.ts";
import { keySpellings } from "./key-spellings.ts";

export function readS3Events(body: unknown): ToldMessage {
  const { Records: records, Event: event, source, id, detail } = fields(body);
  // When notifications are set up.
  if (event === "s3:TestEvent") return { changes: [] };
  if (source === "aws.s3") {
    const change = changeOf(detail, (key) => [key]);
    return { ...(typeof id === "string" ? { id } : {}), changes: change };
  }
  const list = Array.isArray(body) ? body : records;
  if (!Array.isArray(list)) {
    throw new HeadpondError("invalid", "this is no event of S3: it has neither Records nor the source aws.s3");
  }
  return {
    changes: list.flatMap((record: unknown) => changeOf(fields(record)["s3"], (key) => keySpellings(key, true))),
  };
}

function changeOf(about: unknown, keysOf: (key: string) => readonly string[]): readonly ToldChange[] {
  const { name: bucket } = fields(fields(about)["bucket"]);
  const { key } = fields(fields(about)["object"]);
  if (typeof bucket !== "string" || typeof key !== "string") {
    throw new HeadpondError("invalid", "an event of S3 without the name of a bucket and the key of an object");
  }
  return keysOf(key).map((each) => ({ place: { store: "s3", bucket, key: each } }));
}
