/**
 * What Azure Event Grid tells of blobs (https://learn.microsoft.com/azure/event-grid/event-schema-blob-storage), in its own schema or as CloudEvents, one or many at once. A new subscription is answered with the
 * code that it brings (https://learn.microsoft.com/azure/event-grid/end-point-validation-event-grid-events-schema).
 */

import { HeadpondError } from "../../base/errors.ts";
import type { ToldChange, ToldMessage } from "./change-notices.ts";
import { type Fields, fields, text } from "./fields.ts";
import { keySpellings } from "./key-spellings.ts";

export function readAzureEvents(body: unknown): ToldMessage {
  const events = (Array.isArray(body) ? body : [body]).map(fields);
  const [first = {}] = events;
  if (typeOf(first) === "Microsoft.EventGrid.SubscriptionValidationEvent") {
    return { changes: [], reply: { validationResponse: fields(first["data"])["validationCode"] } };
  }
  const id = events.length === 1 ? text(first["id"]) : undefined;
  return { ...(id === undefined ? {} : { id }), changes: events.flatMap(changesOf) };
}

function typeOf(event: Fields): string | undefined {
  return text(event["eventType"]) ?? text(event["type"]);
}

function changesOf(event: Fields): readonly ToldChange[] {
  const type = typeOf(event);
  if (type === undefined) throw new HeadpondError("invalid", "this is no event of Event Grid: it has no type");
  const what = /^Microsoft\.Storage\.(Blob|Directory)(?:Created|Deleted|Renamed)$/.exec(type)?.[1];
  if (what === undefined) return [];
  const { subject, topic, source, data } = event;
  const [, container, key] = /^\/blobServices\/[^/]+\/containers\/([^/]+)\/blobs\/(.+)$/s.exec(String(subject)) ?? [];
  if (container === undefined || key === undefined) {
    throw new HeadpondError("invalid", "an event of Azure Storage whose subject is no blob");
  }
  const account = /\/storageAccounts\/([^/]+)/i.exec(String(topic ?? source))?.[1];
  const isTree = what === "Directory";
  const changes = keySpellings(key).map((each) => changeIn(account, container, each, isTree));
  const from = URL.parse(text(fields(data)["sourceUrl"]) ?? "");
  const [, old, oldKey] = /^\/([^/]+)\/(.+)$/.exec(from?.pathname ?? "") ?? [];
  if (old === undefined || oldKey === undefined) return changes;
  return [...changes, ...keySpellings(oldKey).map((each) => changeIn(account, old, each, isTree))];
}

function changeIn(account: string | undefined, container: string, key: string, isTree: boolean): ToldChange {
  return { place: { store: "az", account, container, key }, isTree };
}
