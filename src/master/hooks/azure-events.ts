/**
 * Parses Azure Event Grid blob events (https://learn.microsoft.com/azure/event-grid/event-schema-blob-storage), in the
 * Event Grid or CloudEvents schema, single or batched. A new subscription gets its validation code back
 * (https://learn.microsoft.com/azure/event-grid/end-point-validation-event-grid-events-schema).
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Change, ChangeMessage } from "./change-notices.ts";
import { type Fields, fields, text } from "./fields.ts";
import { keySpellings } from "./key-spellings.ts";

export function readAzureEvents(body: unknown): ChangeMessage {
  const events = (Array.isArray(body) ? body : [body]).map(fields);
  const [first = {}] = events;
  if (typeOf(first) === "Microsoft.EventGrid.SubscriptionValidationEvent") {
    return { changes: [], reply: { validationResponse: fields(first["data"])["validationCode"] } };
  }
  const id = events.length === 1 ? text(first["id"]) : undefined;
  return { ...defined({ id }), changes: events.flatMap(changesOf) };
}

function typeOf(event: Fields): string | undefined {
  return text(event["eventType"]) ?? text(event["type"]);
}

function changesOf(event: Fields): readonly Change[] {
  const type = typeOf(event);
  if (type === undefined) throw new HeadpondError("invalid", "not an Event Grid event: it has no type");
  const what = /^Microsoft\.Storage\.(Blob|Directory)(?:Created|Deleted|Renamed)$/.exec(type)?.[1];
  if (what === undefined) return [];
  const { subject, topic, source, data } = event;
  const [, container, key] = /^\/blobServices\/[^/]+\/containers\/([^/]+)\/blobs\/(.+)$/s.exec(String(subject)) ?? [];
  if (container === undefined || key === undefined) {
    throw new HeadpondError("invalid", "the subject of the Azure Storage event is not a blob");
  }
  const account = /\/storageAccounts\/([^/]+)/i.exec(String(topic ?? source))?.[1];
  const isTree = what === "Directory";
  const changes = keySpellings(key).map((each) => changeIn(account, container, each, isTree));
  const from = URL.parse(text(fields(data)["sourceUrl"]) ?? "");
  const [, old, oldKey] = /^\/([^/]+)\/(.+)$/.exec(from?.pathname ?? "") ?? [];
  if (old === undefined || oldKey === undefined) return changes;
  return [...changes, ...keySpellings(oldKey).map((each) => changeIn(account, old, each, isTree))];
}

function changeIn(account: string | undefined, container: string, key: string, isTree: boolean): Change {
  return { place: { store: "az", account, container, key }, isTree };
}
