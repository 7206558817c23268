/**
 * Parses Hub URIs. `hf://` is the whole Hub, and
 * `hf://[datasets/|spaces/|kernels/]org/name[@revision]` one repository ("HF URIs" in the huggingface_hub documentation). Paths
 * inside a repository and names without an organisation are valid there, but cannot be mounted.
 */

import { HeadpondError } from "../errors.ts";
import { orUndefined } from "../lenient.ts";

export type RepositoryKind = "model" | "dataset" | "space" | "kernel";
/** `name` is `org/name`, or a legacy name such as `gpt2`. */
export type HubRepository = { readonly kind: RepositoryKind; readonly name: string };

export type HubUri = {
  /** Undefined for the whole Hub. */
  readonly repository: HubRepository | undefined;
  /** `main`, `refs/pr/1` or a commit. The store itself exposes all revisions regardless. */
  readonly revision: string | undefined;
};

export const repositoryKinds: readonly RepositoryKind[] = ["model", "dataset", "space", "kernel"];
/** The Hub forbids `--` and `..` in names, which makes the directory names unambiguous. */
const namePart = /^(?!.*(?:--|\.\.))[A-Za-z0-9_](?:[A-Za-z0-9._-]{0,94}[A-Za-z0-9_])?$/;
const specialRevision = /^refs\/(?:pr\/\d+|convert\/[A-Za-z0-9_-]+)(?=\/|$)/;
const revisionLengthMax = 200;

/** Throws `invalid` without quoting the URI, which may contain a secret. */
export function parseHubUri(uri: string): HubUri {
  const text = uri.replace(/^hf:\/\//i, "");
  if (text === "") return { repository: undefined, revision: undefined };
  const at = text.indexOf("@");
  const parts = (at === -1 ? text.replace(/\/$/, "") : text.slice(0, at)).split("/");
  const prefixed = repositoryKinds.find((kind) => parts[0] === `${kind}s`);
  if (prefixed !== undefined) parts.shift();
  if (!parts.every((part) => namePart.test(part)) || parts.length === 0) throw notARepository();
  if (parts.length === 1) throw new HeadpondError("invalid", withoutOrganisation(parts[0] ?? ""));
  if (parts.length > 2) {
    throw new HeadpondError(
      "invalid",
      "a mount shows a whole repository of the Hub: write hf://organisation/name only",
    );
  }
  const revision = at === -1 ? undefined : parseRevision(text.slice(at + 1).replace(/\/$/, ""));
  return { repository: { kind: prefixed ?? "model", name: parts.join("/") }, revision };
}

export function isHubMount({ uri }: { readonly uri: string }): boolean {
  return uri.startsWith("hf://");
}

export function formatHubUri({ repository, revision }: HubUri): string {
  if (repository === undefined) return "hf://";
  const { kind, name } = repository;
  const place = `hf://${kind === "model" ? "" : `${kind}s/`}${name}`;
  if (revision === undefined) return place;
  return `${place}@${specialRevision.test(revision) ? revision : encodeURIComponent(revision)}`;
}

function parseRevision(text: string): string {
  const special = specialRevision.exec(text)?.[0];
  const revision = special ?? decodeRevision(text.split("/", 1)[0] ?? "");
  if ((special ?? text.split("/", 1)[0])?.length !== text.length) {
    throw new HeadpondError(
      "invalid",
      "a mount shows a whole repository of the Hub: leave out the path behind the revision (a slash in a branch's name is written %2F)",
    );
  }
  return revision;
}

function decodeRevision(text: string): string {
  const revision = URL.canParse(`http://h/${text}`) ? safeDecode(text) : "";
  // Git ref names contain no spaces, control characters or any of ~^:?*[\ (git-check-ref-format).
  const isName =
    revision !== "" &&
    revision.length <= revisionLengthMax &&
    !/[\s\p{Cc}~^:?*[\\@#]|\.\.|^\/|\/$|\/\//u.test(revision);
  if (isName) return revision;
  throw new HeadpondError("invalid", "the text after @ is not a valid Hub revision: write a branch, a tag or a commit");
}

function safeDecode(text: string): string {
  return orUndefined(() => decodeURIComponent(text)) ?? "";
}

function notARepository(): HeadpondError {
  const remedy = "write hf://organisation/name, hf://datasets/organisation/name, or hf:// for all of them";
  return new HeadpondError("invalid", `not a repository of the Hub: ${remedy} (a token belongs into option token)`);
}

/** Whether the Hub accepts this name for an organisation or a repository. */
export function isRepositoryNamePart(text: string): boolean {
  return namePart.test(text);
}

/** Kernels always have an organisation. Without one, the name stands for the organisation as their publisher. */
export function publisherOf(organisation: string): HubRepository {
  return { kind: "kernel", name: organisation };
}

export function isPublisher({ kind, name }: HubRepository): boolean {
  return kind === "kernel" && !name.includes("/");
}

/** The advice for a name such as `gpt2`. */
export function withoutOrganisation(name: string): string {
  return `${name} is the name of a repository without its organisation: write hf://organisation/${name}`;
}

/** `/api/datasets/org/name`. */
export function apiPath({ kind, name }: HubRepository): string {
  return `/api/${kind}s/${name}`;
}

/** `/datasets/org/name/resolve/COMMIT`. The revision is encoded as a single path segment. */
export function resolvePath({ kind, name }: HubRepository, revision: string): string {
  return `${kind === "model" ? "" : `/${kind}s`}/${name}/resolve/${encodeURIComponent(revision)}`;
}
