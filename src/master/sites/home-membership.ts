/**
 * The loop of a site's leader. Each round takes a new invitation from the settings, redeems a pending one, renews the
 * token if it is due or refused, and mounts home's paths. All progress is in the journal, so any leader continues it.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { orUndefined } from "../../base/lenient.ts";
import { Mutex } from "../../base/mutex.ts";
import { type Path, parsePath, rootPath } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import type { HomeStatus } from "../../base/status/site-membership.ts";
import type { Clock } from "../../io/clock.ts";
import { randomSecret } from "../../io/crypto/random-secret.ts";
import type { Logger } from "../../io/logger.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Term, Terms } from "../state/term.ts";
import type { HomeClient, HomeConnection } from "./home-connection.ts";
import type { Application, HomeRecord, HomeStore, Membership } from "./home-store.ts";
import { type Invitation, idOf, isPem, parseInvitation } from "./invitation.ts";
import { tokenIdOf } from "./site-tokens.ts";

const { admitSite, announceSite, identify } = masterService.methods;

export type MembershipLimits = {
  readonly roundMs: number;
  /** Delay before home is asked again after a refusal, which it audits. */
  readonly refusedMs: number;
  readonly callTimeoutMs: number;
};

export const membershipLimits: MembershipLimits = { roundMs: 5000, refusedMs: 60_000, callTimeoutMs: 10_000 };
const takenIdsMax = 64;

export type HomeMembershipDependencies = {
  readonly terms: Terms;
  readonly store: HomeStore;
  readonly connection: HomeConnection;
  /** The invitation in the settings. Called in each round, because its file may change. */
  readonly configured: (() => Promise<string | undefined>) | undefined;
  /** Whether this cluster created the invitation. */
  readonly isOwn: (invitation: Invitation) => boolean;
  readonly announcement: () => RequestOf<typeof announceSite>;
  /** Returns the problems. */
  readonly mount: (home: Membership, signal: AbortSignal) => Promise<string[]>;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: MembershipLimits;
};

type Step = "settings" | "join" | "token" | "mounts";

class TermState {
  readonly problems = new Map<Step, readonly string[]>();
  /** Home's last refusal of each of the record's keys. */
  readonly refusals = new Map<string, { readonly error: HeadpondError; readonly atMs: number }>();
}

export class HomeMembership {
  readonly #deps: HomeMembershipDependencies;
  readonly #rounds = new Mutex();
  #configuredId: string | undefined;
  readonly #state: () => TermState;

  constructor(dependencies: HomeMembershipDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
  }

  lead(term: Term): void {
    const { connection, limits } = this.#deps;
    term.loop("home-membership", { everyMs: limits.roundMs }, (signal) => this.#rounds.run(() => this.#round(signal)));
    term.onEnd(() => this.#rounds.run(() => connection.close()));
  }

  /** Undefined unless this cluster is a site, or has an invitation. */
  get status(): HomeStatus | undefined {
    const { joined, pending } = this.#readable();
    const problems = [...new Set([...this.#state().problems.values()].flat())];
    if (joined === undefined && pending === undefined && problems.length === 0) return undefined;
    const { name = "", address = "" } = joined ?? pending ?? {};
    if (joined === undefined) return { name, address, state: "joining", paths: [], problems };
    const state = this.#state().refusals.has(joined.key) ? "refused" : "joined";
    return { name, address, state, paths: [...joined.paths], problems };
  }

  /** The paths at which home is, or is going to be, mounted. Until the site has joined, that may be any. */
  get awaitedPaths(): readonly Path[] {
    const { joined, pending, takenIds = [] } = this.#readable();
    const isJoining = pending !== undefined || (this.#deps.configured !== undefined && takenIds.length === 0);
    return joined?.paths ?? (isJoining ? [rootPath] : []);
  }

  /** Home's address, also while home refuses this site. */
  get address(): string | undefined {
    return this.#readable().joined?.address;
  }

  /** An authenticated client of home. Undefined unless this site has joined and home accepts it. */
  client(): HomeClient | undefined {
    const { joined } = this.#readable();
    if (joined === undefined || this.#state().refusals.has(joined.key) || this.#deps.terms.current.signal.aborted)
      return undefined;
    return this.#deps.connection.of(joined);
  }

  /** Throws home's refusal, or `unavailable` if the invitation is stored and home has not answered yet. */
  join(text: string): Promise<HomeStatus> {
    const invitation = parseInvitation(text);
    const { signal } = this.#deps.terms.current;
    return this.#rounds.run(async () => {
      await this.#take(invitation);
      const [problem] = await this.#step("join", signal, () => this.#redeem(signal, true), isRefusal);
      if (problem !== undefined) {
        throw new HeadpondError("unavailable", `${problem}. This cluster keeps trying: see \`headpond sites\``, {
          retryable: false,
        });
      }
      await this.#maintain(signal);
      return this.status as HomeStatus;
    });
  }

  /** Forgets the key and any pending invitation. Returns whether there was one. The mounts stay, and so their caches. */
  leave(): Promise<boolean> {
    const { store, connection, logger } = this.#deps;
    return this.#rounds.run(async () => {
      const { joined, pending, takenIds } = store.get();
      if (joined === undefined && pending === undefined) return false;
      await store.set({ takenIds });
      this.#state().problems.clear();
      this.#state().refusals.clear();
      await connection.close();
      logger.info("left a home cluster", { home: (joined ?? pending)?.address });
      return true;
    });
  }

  /** Never rejects. */
  async #round(signal: AbortSignal): Promise<void> {
    await this.#step("settings", signal, () => this.#takeConfigured());
    await this.#step("join", signal, () => this.#redeem(signal));
    await this.#maintain(signal);
  }

  async #maintain(signal: AbortSignal): Promise<void> {
    await this.#step("token", signal, () => this.#renew(signal));
    await this.#step("mounts", signal, async () => {
      const { joined } = this.#deps.store.get();
      return joined === undefined || this.#state().refusals.has(joined.key)
        ? []
        : await this.#deps.mount(joined, signal);
    });
    const options = { signal, timeoutMs: this.#deps.limits.callTimeoutMs, readOnly: true };
    // The follower reports a link that is down.
    await this.client()
      ?.call(announceSite, this.#deps.announcement(), options)
      .catch(() => {});
  }

  /** Records and returns the problems of a step: those that it returns, or its error. */
  async #step(
    step: Step,
    signal: AbortSignal,
    work: () => Promise<readonly string[] | void>,
    isThrown: (error: unknown) => boolean = () => false,
  ): Promise<readonly string[]> {
    let problems: readonly string[];
    try {
      signal.throwIfAborted();
      problems = (await work()) ?? [];
    } catch (error) {
      if (isThrown(error)) throw error;
      problems = [toHeadpondError(error).message];
    }
    if (signal.aborted) return problems;
    const isNew = (this.#state().problems.get(step) ?? []).length === 0;
    if (isNew && problems.length > 0)
      this.#deps.logger.warn("this site has a problem with its home", { step, problems });
    this.#state().problems.set(step, problems);
    return problems;
  }

  async #takeConfigured(): Promise<void> {
    const text = await this.#deps.configured?.().catch((error: unknown) => {
      // The file of a used invitation may be deleted.
      if (!isHeadpondError(error, "not-found") || this.#deps.store.get().joined === undefined) throw error;
      return undefined;
    });
    const invitation = text === undefined ? undefined : parseInvitation(text);
    this.#configuredId = invitation && idOf(invitation);
    if (invitation !== undefined && !this.#deps.store.get().takenIds.includes(idOf(invitation)))
      await this.#take(invitation);
  }

  /** Keeps the key of an invitation that is given twice, because home may already have accepted it. */
  async #take(invitation: Invitation): Promise<void> {
    const { store } = this.#deps;
    const record = store.get();
    const { joined, pending } = record;
    if (invitation.secret === pending?.secret || invitation.secret === joined?.secret) return;
    if (this.#deps.isOwn(invitation)) {
      throw new HeadpondError(
        "invalid",
        "this cluster created the invitation, and cannot join itself: use it at the site",
      );
    }
    const id = idOf(invitation);
    const takenIds = [...record.takenIds.filter((each) => each !== id), id].slice(-takenIdsMax);
    await store.set({ joined, pending: { ...invitation, key: randomSecret() }, takenIds });
    if (pending !== undefined) this.#state().refusals.delete(pending.key);
  }

  async #redeem(signal: AbortSignal, hasCaller = false): Promise<void> {
    const { store, logger } = this.#deps;
    const { joined: previous, pending, takenIds } = store.get();
    if (pending === undefined) return;
    try {
      await store.set({ joined: await this.#admit(pending, undefined, signal), takenIds });
    } catch (error) {
      // A refused invitation stays while it is in the settings, or while nothing else would show the refusal.
      if (isRefusal(error) && idOf(pending) !== this.#configuredId && (hasCaller || previous !== undefined)) {
        await store.set({ joined: previous, takenIds: takenIds.filter((id) => id !== idOf(pending)) });
        this.#state().refusals.delete(pending.key);
      }
      throw error;
    }
    this.#state().refusals.clear();
    logger.info("joined a home cluster", { site: pending.name, home: pending.address });
  }

  async #renew(signal: AbortSignal): Promise<void> {
    const { store, clock } = this.#deps;
    const record = store.get();
    const { joined } = record;
    if (joined === undefined) return;
    const isDue = clock.wallMs() >= joined.renewMs || this.#state().refusals.has(joined.key);
    if (!isDue && !(await this.#isTokenRefused(joined, signal))) return;
    await store.set({ ...record, joined: await this.#admit(joined, tokenIdOf(joined.token), signal) });
  }

  /** A link that is down is no refusal. The follower reports it. */
  async #isTokenRefused(joined: Membership, signal: AbortSignal): Promise<boolean> {
    const options = { signal, timeoutMs: this.#deps.limits.callTimeoutMs, readOnly: true };
    try {
      const { isOn, grants } = await this.#deps.connection.of(joined).call(identify, {}, options);
      return !isOn || grants.length === 0;
    } catch (error) {
      return isHeadpondError(error, "unauthenticated");
    }
  }

  /** Gets a token from home. */
  async #admit(application: Application, tokenId: string | undefined, signal: AbortSignal): Promise<Membership> {
    const { store, connection, clock, limits } = this.#deps;
    const { name, address, secret, key } = application;
    const refusal = this.#state().refusals.get(key);
    if (refusal !== undefined && clock.monotonicMs() - refusal.atMs < limits.refusedMs) throw refusal.error;
    const options = { signal, timeoutMs: limits.callTimeoutMs, retryUnknown: true };
    try {
      const { token, renewAfterMs, paths, ca, place } = await connection.anonymously(application, (client) =>
        client.call(admitSite, { name, secret, key, ...(tokenId && { tokenId }) }, options),
      );
      this.#state().refusals.delete(key);
      const renewMs = clock.wallMs() + renewAfterMs;
      const formerPlace = store.get().joined?.place;
      const places = { place: place ?? formerPlace, formerPlace };
      return { ...application, ...(isPem(ca) && { ca }), token, renewMs, paths: paths.map(parsePath), ...places };
    } catch (cause) {
      const { code, message, details } = toHeadpondError(cause);
      if (!isRefusal(cause))
        throw new HeadpondError(code, `could not get a token from home at ${address}: ${message}`, { cause });
      const remedy = `run ${backticked`headpond sites invite ${name}`} at home, and give this cluster the new invitation`;
      const error = new HeadpondError("denied", `${message}: ${remedy}`, { cause, details: details ?? {} });
      this.#state().refusals.set(key, { error, atMs: clock.monotonicMs() });
      throw error;
    }
  }

  /** The rounds report a record that cannot be decrypted. */
  #readable(): Partial<HomeRecord> {
    return orUndefined(() => this.#deps.store.get()) ?? {};
  }
}

/** Whether home's registry refused the site, as opposed to a failure on the way there. */
function isRefusal(error: unknown): boolean {
  return isHeadpondError(error, "denied") && error.details?.["refusal"] !== undefined;
}
