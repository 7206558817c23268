/**
 * Parses S3 event records (https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-content-structure.html)
 * and EventBridge events (https://docs.aws.amazon.com/AmazonS3/latest/userguide/ev-events.html). MinIO, Ceph and
 * versitygw send the same records directly. Keys in records are URL-encoded with a plus for a space, except by
 * versitygw. AWS's own readers decode the keys of EventBridge too, although its documentation does not ask for it.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Change, ChangeMessage } from "./change-notices.ts";
import { fields } from "./fields.ts";
import { keySpellings } from "./key-spellings.ts";

export function readS3Events(body: unknown): ChangeMessage {
  const { Records: records, Event: event, source, id, detail } = fields(body);
  // Sent when notifications are configured.
  if (event === "s3:TestEvent") return { changes: [] };
  if (source === "aws.s3") {
    const change = changeOf(detail);
    return { ...(typeof id === "string" ? { id } : {}), changes: change };
  }
  const list = Array.isArray(body) ? body : records;
  if (!Array.isArray(list)) {
    throw new HeadpondError("invalid", "not an S3 event: it has neither Records nor the source aws.s3");
  }
  return {
    changes: list.flatMap((record: unknown) => changeOf(fields(record)["s3"])),
  };
}

function changeOf(about: unknown): readonly Change[] {
  const { name: bucket } = fields(fields(about)["bucket"]);
  const { key } = fields(fields(about)["object"]);
  if (typeof bucket !== "string" || typeof key !== "string") {
    throw new HeadpondError("invalid", "the S3 event lacks a bucket name or an object key");
  }
  return keySpellings(key, true).map((each) => ({ place: { store: "s3", bucket, key: each } }));
}
