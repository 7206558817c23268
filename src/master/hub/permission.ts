/**
 * Decides whether a caller may use a repository that it pulls through (pulled-repositories.ts). A public one is open to
 * all, on any master and without a request. For any other, the leader asks the Hub about a token of this caller, and
 * only while the Hub gives no verdict does an earlier approval count (approvals.ts).
 *
 * Asking also makes that token the one with which the leader fetches the repository.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { isHubRefusal } from "../../base/models/hub-errors.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { tokenDigest } from "../../io/hash/token-digest.ts";
import type { AccessNotes, AccessRequest } from "../../under-store/under-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import { silentHubError } from "./access.ts";
import { type HubApprovals, keyOfDigest, mountKey, type TokenKey } from "./approvals.ts";
import type { HubRecords, MountedRepository } from "./records.ts";

export type HubCaller = {
  /** The Hub token that came with the request. */
  readonly token?: string | undefined;
  /** That of a token which the client presents when it is refused. */
  readonly digest?: string | undefined;
  /** An authenticated user. It is remembered with the token that the Hub approves. */
  readonly user?: string | undefined;
  /** Likewise for a caller without a name, while this connection lasts. */
  readonly connection?: object | undefined;
  /** Only `token` counts, and none that the user or the connection has presented before. */
  readonly isTokenOnly?: boolean;
  /** Whether the mount's own token stands in for the caller's. */
  readonly mayUseMount: (repository: MountedRepository) => boolean;
  /** Whether it may know the names without any token. */
  readonly seesNames: (repository: MountedRepository) => boolean;
};

/** `names` may need a lookup on the Hub. */
export type HubNeed = { readonly path: Path; readonly to: "names" | "bytes" };

/** `access` is absent if the Hub was not asked, or gave no verdict. */
export type Admission = { readonly notes: AccessNotes; readonly access?: Omit<AccessRequest, "to"> };

type Candidate = { readonly key: TokenKey; readonly access: Admission["access"]; readonly approved?: AccessNotes };

export const hubPermissionLimits = {
  /** An admission is reused for this long. The store caches the Hub's verdicts for longer. */
  admittedMs: 15_000,
  /** A public repository that is in use is checked again in the background. */
  recheckMs: 60_000,
  /** Time that an approved caller waits for the Hub. Hub clients give up after ten seconds. */
  approvedAfterMs: 2500,
  /** How long the leader holds a token after its caller's last request. */
  tokenMs: 12 * 3_600_000,
  entriesMax: 20_000,
  repositoriesPerConnectionMax: 1000,
} as const;

type Dependencies = {
  readonly records: Pick<HubRecords, "get">;
  readonly approvals: HubApprovals;
  readonly leadership: Pick<Leadership, "leads" | "requireLeader" | "namespace" | "sync" | "terms">;
  /** Asks the Hub, or the cluster that mounts it. Updates the repository's record. */
  readonly ask: (path: Path, access: AccessRequest, signal: AbortSignal) => Promise<AccessNotes>;
  readonly usesCallerToken: (repository: MountedRepository) => Promise<boolean>;
  readonly clock: Clock;
};

class TermState {
  readonly tokens: BoundedMap<TokenKey, string>;
  /** By token key and repository. */
  readonly admitted: BoundedMap<string, true>;
  readonly rechecked: BoundedMap<Path, true>;

  constructor(clock: Clock) {
    const { entriesMax, tokenMs, admittedMs, recheckMs } = hubPermissionLimits;
    const lasting = (afterMs: number) => ({ entriesMax, expiry: { afterMs, nowMs: () => clock.monotonicMs() } });
    this.tokens = new BoundedMap(lasting(tokenMs));
    this.admitted = new BoundedMap(lasting(admittedMs));
    this.rechecked = new BoundedMap(lasting(recheckMs));
  }
}

export class HubPermission {
  readonly #deps: Dependencies;
  readonly #state: () => TermState;
  readonly #connections = new WeakMap<object, BoundedMap<Path, TokenKey>>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.leadership.terms.local(() => new TermState(dependencies.clock));
  }

  /** Whether the caller may learn what the cluster already knows of the repository. Asks nothing. */
  isListed(repository: MountedRepository, caller: HubCaller): boolean {
    const { records, approvals } = this.#deps;
    return (
      records.get(repository) !== undefined ||
      caller.seesNames(repository) ||
      this.#keysOf(repository, caller).some((key) => approvals.notesFor(repository, key) !== undefined)
    );
  }

  /** Whether the repository was last seen to be public. Only the pinned commits of a deleted one still are. */
  isPublic(repository: MountedRepository, to: HubNeed["to"]): boolean {
    const { records, leadership, ask } = this.#deps;
    const record = records.get(repository);
    if (record === undefined || record.notes["gated"] !== undefined) return false;
    if (record.missingSinceMs !== undefined) return to === "names";
    if (leadership.leads && !this.#state().rechecked.has(repository.path)) {
      this.#state().rechecked.set(repository.path, true);
      ask(repository.path, { to: "names" }, leadership.terms.current.signal).catch(() => {});
    }
    return true;
  }

  /** Whether `admit` has just approved a token of the caller. */
  isAdmitted(repository: MountedRepository, caller: HubCaller): boolean {
    if (!this.#deps.leadership.leads) return false;
    return this.#keysOf(repository, caller).some((key) => this.#state().admitted.has(admittedKey(repository, key)));
  }

  /** Throws `not-leader`, or the error that the Hub gives this caller, which is the same for private and missing names. */
  async admit(
    repository: MountedRepository,
    need: HubNeed,
    caller: HubCaller,
    signal: AbortSignal,
  ): Promise<Admission> {
    this.#deps.leadership.requireLeader();
    try {
      return await untilAborted(this.#admit(repository, need, caller), signal);
    } catch (error) {
      if (!isHubRefusal(error)) throw error;
      const details = { ...error.details, hubRepository: repository.path };
      throw new HeadpondError(error.code, error.message, { cause: error, details });
    }
  }

  async #admit(repository: MountedRepository, { path, to }: HubNeed, caller: HubCaller): Promise<Admission> {
    let failure: unknown;
    for (const candidate of this.#candidatesOf(repository, caller)) {
      try {
        return await this.#try(repository, path, candidate, caller);
      } catch (error) {
        // The refusal of the caller's own token says the most.
        if (failure === undefined || candidate.access?.token !== undefined || !isHubRefusal(error)) failure = error;
        if (!isHubRefusal(error)) break;
      }
    }
    // A lookup would go to the Hub with that other caller's token.
    const isLookupFree = to === "names" && !(await this.#deps.usesCallerToken(repository));
    if (!isLookupFree && failure !== undefined) throw failure as Error;
    const asked = this.#ask(repository, path, { to: isLookupFree ? "names" : "bytes" });
    try {
      return { notes: await asked, access: {} };
    } catch (error) {
      if (isLookupFree && caller.seesNames(repository)) return { notes: { private: "true" } };
      throw failure ?? error;
    }
  }

  async #try(
    repository: MountedRepository,
    path: Path,
    { key, access, approved }: Candidate,
    caller: HubCaller,
  ): Promise<Admission> {
    const { approvals, leadership } = this.#deps;
    const { tokens, admitted } = this.#state();
    const admit = (): void => {
      admitted.set(admittedKey(repository, key), true);
      if (access?.token !== undefined) tokens.set(key, access.token);
      if (caller.connection !== undefined && key !== mountKey)
        this.#keysOn(caller.connection).set(repository.path, key);
    };
    // Without the token, the question only shows whether the Hub answers.
    const asked = this.#ask(repository, path, { ...access, to: "bytes" }, approved === undefined).then(
      async (notes) => {
        if (notes["gated"] === undefined && notes["private"] === undefined) return notes;
        await approvals.confirm(repository, { key, user: caller.user, notes });
        admit();
        return notes;
      },
      async (error: unknown) => {
        if (isHubRefusal(error) && access !== undefined) {
          admitted.delete(admittedKey(repository, key));
          if (approved !== undefined) await approvals.withdraw(repository, key);
        }
        throw error;
      },
    );
    if (approved === undefined) return { notes: await asked, ...defined({ access }) };
    try {
      if (await leadership.sync.silence.wait(repository.mountId, path, asked, hubPermissionLimits.approvedAfterMs))
        return { notes: await asked, ...defined({ access }) };
    } catch (error) {
      if (isHubRefusal(error) || isHeadpondError(error, "not-leader")) throw error;
    }
    admit();
    return { notes: approved };
  }

  /** Outlives the request, so that a late refusal still ends an approval. `givesUp`: when the Hub has fallen silent. */
  async #ask(repository: MountedRepository, path: Path, access: AccessRequest, givesUp = true): Promise<AccessNotes> {
    const { ask, records, leadership } = this.#deps;
    const asked = ask(path, access, leadership.terms.current.signal);
    const record = records.get(repository);
    const isAnsweredByRecord = record !== undefined && (record.notes["gated"] === undefined || access.to === "names");
    // Without any files, the request could do nothing but wait.
    if (!givesUp || isAnsweredByRecord || leadership.namespace.find(path) === undefined) return asked;
    if (await leadership.sync.silence.wait(repository.mountId, path, asked)) return asked;
    throw silentHubError(path);
  }

  /** Those with an approval come first, because the others wait through an outage. */
  #candidatesOf(repository: MountedRepository, caller: HubCaller): Candidate[] {
    const presented = caller.token === undefined ? undefined : keyOfDigest(tokenDigest(caller.token));
    const candidates = this.#keysOf(repository, caller).flatMap((key) => {
      const token = key === presented ? caller.token : this.#state().tokens.get(key);
      const access = key === mountKey ? { orMount: true } : token === undefined ? undefined : { token };
      const approved = this.#deps.approvals.notesFor(repository, key);
      return access === undefined && approved === undefined ? [] : [{ key, access, ...defined({ approved }) }];
    });
    return candidates.toSorted((a, b) => Number(a.approved === undefined) - Number(b.approved === undefined));
  }

  #keysOf(repository: MountedRepository, caller: HubCaller): TokenKey[] {
    const { token, digest, user, connection, isTokenOnly = false } = caller;
    const presented = token === undefined ? undefined : keyOfDigest(tokenDigest(token));
    const keys = isTokenOnly
      ? [presented]
      : [
          caller.mayUseMount(repository) ? mountKey : undefined,
          presented,
          digest === undefined ? undefined : keyOfDigest(digest),
          connection && this.#connections.get(connection)?.get(repository.path),
          user === undefined ? undefined : this.#deps.approvals.keyOfUser(repository, user),
        ];
    return [...new Set(keys.filter((key) => key !== undefined))];
  }

  #keysOn(connection: object): BoundedMap<Path, TokenKey> {
    const entriesMax = hubPermissionLimits.repositoriesPerConnectionMax;
    return this.#connections.getOrInsertComputed(connection, () => new BoundedMap({ entriesMax }));
  }
}

function admittedKey({ mountId, path }: MountedRepository, key: TokenKey): string {
  return `${key} ${mountId}${path}`;
}
