/** What the Hugging Face Hub tells (https://huggingface.co/docs/hub/webhooks): which repository has changed. Discussions change no files. */

import { HeadpondError } from "../../base/errors.ts";
import type { RepositoryKind } from "../../under-store/hub/uri.ts";
import type { ToldMessage } from "./change-notices.ts";
import { fields, text } from "./fields.ts";

const kinds: readonly RepositoryKind[] = ["model", "dataset", "space"];

export function readHubEvents(body: unknown): ToldMessage {
  const { event, repo } = fields(body);
  const scope = text(fields(event)["scope"]);
  const { type, name: given } = fields(repo);
  const name = text(given);
  if (scope === undefined || name === undefined) {
    throw new HeadpondError("invalid", "this is no event of the Hub: it has no event.scope and repo.name");
  }
  const kind = kinds.find((each) => each === type);
  if (kind === undefined || !/^repo(?:\.|$)/.test(scope)) return { changes: [] };
  return { changes: [{ place: { store: "hf", repository: { kind, name } }, isTree: true }] };
}
