/**
 * Authorizes reads below a `headpond://` mount. The other cluster decides, because it may have the files from a gated
 * Hub repository. While it gives no verdict, a public repository stays readable, and at a site so does every model that
 * home does not read from the Hub. Pods of cached models therefore start while the link is down.
 */

import { HeadpondError } from "../../base/errors.ts";
import { isHubRefusal } from "../../base/models/hub-errors.ts";
import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { baseName, isWithin, type Path, parentPath } from "../../base/path.ts";
import type { MountRow } from "../../namespace/registry.ts";
import type { AccessNotes } from "../../under-store/under-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import { homeCommitsAttribute } from "../models/commits.ts";
import { HomeMirror, type HomeMirrorParts } from "../policies/home-mirror.ts";
import type { StoreRequest } from "../state/silent-stores.ts";
import { HubRecords, type MountedRepository } from "./records.ts";

/** Time that a request waits for the other cluster before it uses what is known. */
const knownAfterMs = 2500;

type Parts = Pick<Leadership, "namespace" | "proposer" | "terms" | "sync">;

/** `isStart`: it asks only to report a refusal early, and goes on without a verdict. */
type Caller = { readonly signal: AbortSignal; readonly hasToken: boolean; readonly isStart: boolean };

export class RemoteAccess {
  readonly #parts: Parts;
  readonly #records: HubRecords;
  readonly #mirror: HomeMirror;

  constructor(parts: Parts, changedSettings: HomeMirrorParts["changedSettings"]) {
    this.#parts = parts;
    this.#records = new HubRecords(parts);
    const { namespace, proposer } = parts;
    this.#mirror = new HomeMirror({
      terms: parts.terms,
      documents: () => namespace.documents,
      changedSettings,
      proposer,
      namespace,
    });
  }

  /** `request` asks the other cluster. */
  async authorize(
    mount: MountRow,
    path: Path,
    request: StoreRequest<AccessNotes>,
    { signal, hasToken, isStart }: Caller,
  ): Promise<AccessNotes> {
    const { silence } = this.#parts.sync;
    // A probe must not keep a caller's token.
    const ask = () =>
      hasToken ? silence.askOnce(mount.id, () => request(signal)) : silence.ask(mount.id, request, signal);
    const repository = this.#repositoryOf(mount, path);
    const asked = repository === undefined ? ask() : this.#recorded(repository, ask());
    const known = repository ? this.#records.get(repository)?.notes : this.#mirror.isFromHome(path) ? {} : undefined;
    if (known === undefined) {
      if (!isStart || this.#parts.namespace.find(path) === undefined) return asked;
      if (await silence.wait(mount.id, path, asked)) return asked;
      const message = `the cluster that grants access to ${path} does not respond: retry later`;
      throw new HeadpondError("under-store", message, { retryable: true });
    }
    try {
      return (await silence.wait(mount.id, path, asked, knownAfterMs)) ? await asked : known;
    } catch (error) {
      if (isHubRefusal(error)) throw error;
      return known;
    }
  }

  async #recorded(repository: MountedRepository, asked: Promise<AccessNotes>): Promise<AccessNotes> {
    const notes = await asked.catch(async (error: unknown) => {
      if (isHubRefusal(error)) await this.#records.change(repository, () => undefined);
      throw error;
    });
    const isPublic = notes["gated"] === undefined && notes["private"] === undefined;
    await this.#records.change(repository, () => (isPublic ? { ...repository, notes } : undefined));
    return notes;
  }

  /** The Hub repository at or above a path, as far as this cluster can tell. */
  #repositoryOf(mount: MountRow, path: Path): MountedRepository | undefined {
    for (let at: Path | undefined = path; at !== undefined && isWithin(at, mount.path); at = parentPath(at)) {
      const hasHubCommits = this.#parts.namespace.find(at)?.attributes[homeCommitsAttribute] !== undefined;
      const isSnapshot = baseName(parentPath(at) ?? at) === "snapshots";
      if (repositoryOfDirectory(baseName(at)) || (hasHubCommits && !isSnapshot)) return { mountId: mount.id, path: at };
    }
    return undefined;
  }
}
