/**
 * What Google Cloud Storage tells by a push subscription of Pub/Sub: the object is named by attributes (https://docs.cloud.google.com/storage/docs/pubsub-notifications), the message is wrapped
 * (https://docs.cloud.google.com/pubsub/docs/push); unwrapped, it is the object itself.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { ToldMessage } from "./change-notices.ts";
import { fields, text } from "./fields.ts";

export function readGoogleEvents(body: unknown): ToldMessage {
  const { message, kind, bucket: ownBucket, name } = fields(body);
  const { attributes, messageId } = fields(message);
  const { bucketId, objectId } = fields(attributes);
  const bucket = text(kind === "storage#object" ? ownBucket : bucketId);
  const key = text(kind === "storage#object" ? name : objectId);
  if (bucket === undefined || key === undefined) {
    throw new HeadpondError("invalid", "this is no notification of Cloud Storage: it names no bucketId and objectId");
  }
  const id = text(messageId);
  return { ...(id === undefined ? {} : { id }), changes: [{ place: { store: "gs", bucket, key } }] };
}
