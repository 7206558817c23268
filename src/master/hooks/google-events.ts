/**
 * Parses Google Cloud Storage notifications from a Pub/Sub push subscription. A wrapped message
 * (https://docs.cloud.google.com/pubsub/docs/push) names the object in its attributes
 * (https://docs.cloud.google.com/storage/docs/pubsub-notifications). An unwrapped one is the object resource itself.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { ChangeMessage } from "./change-notices.ts";
import { fields, text } from "./fields.ts";

export function readGoogleEvents(body: unknown): ChangeMessage {
  const { message, kind, bucket: ownBucket, name } = fields(body);
  const { attributes, messageId } = fields(message);
  const { bucketId, objectId } = fields(attributes);
  const bucket = text(kind === "storage#object" ? ownBucket : bucketId);
  const key = text(kind === "storage#object" ? name : objectId);
  if (bucket === undefined || key === undefined) {
    throw new HeadpondError("invalid", "not a Cloud Storage notification: bucketId or objectId is missing");
  }
  const id = text(messageId);
  return { ...defined({ id }), changes: [{ place: { store: "gs", bucket, key } }] };
}
