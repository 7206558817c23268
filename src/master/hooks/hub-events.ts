/** Parses Hugging Face Hub webhooks (https://huggingface.co/docs/hub/webhooks). Discussion events are ignored. */

import { HeadpondError } from "../../base/errors.ts";
import { repositoryKinds } from "../../base/models/hub-uri.ts";
import type { ChangeMessage } from "./change-notices.ts";
import { fields, text } from "./fields.ts";

export function readHubEvents(body: unknown): ChangeMessage {
  const { event, repo } = fields(body);
  const scope = text(fields(event)["scope"]);
  const { type, name: given } = fields(repo);
  const name = text(given);
  if (scope === undefined || name === undefined) {
    throw new HeadpondError("invalid", "not a Hub event: event.scope or repo.name is missing");
  }
  const kind = repositoryKinds.find((each) => each === type);
  if (kind === undefined || !/^repo(?:\.|$)/.test(scope)) return { changes: [] };
  return { changes: [{ place: { store: "hf", repository: { kind, name } }, isTree: true }] };
}
