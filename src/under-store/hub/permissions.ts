/**
 * Authorizes callers by asking the Hub about their tokens.
 *
 * Public repositories are open to all; that status is checked without a token and cached for ten minutes. In a gated
 * repository, names are public but contents need the Hub's approval. An approval is cached for five minutes, a denial
 * for one. Without a verdict access is denied, except that a public repository stays public during a Hub outage.
 *
 * If the Hub approves a caller but not the mount's own token, the caller's token is used to fetch the repository.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { type HubRepository, isPublisher } from "../../base/models/hub-uri.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { type Answer, ResponseCache } from "../requests/response-cache.ts";
import type { AccessNotes, AccessRequest } from "../under-store.ts";
import type { HubApi, RepositoryFacts } from "./api.ts";
import type { HubClient } from "./client.ts";
import { tokenRemedy } from "./errors.ts";

/** The public metadata, or the error that anonymous callers get. */
type PublicAccess = { readonly facts: RepositoryFacts } | { readonly refusal: HeadpondError };
type Verdict = { readonly refusal: HeadpondError | undefined };

const minuteMs = 60_000;
const publicMs = 10 * minuteMs;
const allowedMs = 5 * minuteMs;
const refusedMs = minuteMs;
/** Maximum age of a cached public status that is used during an outage. */
const staleMsMax = 24 * 60 * minuteMs;
const rememberedMax = 10_000;

export class HubPermissions {
  readonly #api: HubApi;
  readonly #client: Pick<HubClient, "hasToken" | "callerTokens">;
  readonly #publicAccess: ResponseCache<PublicAccess>;
  /** Keyed by repository and a hash of the token; `mount` stands for the mount's own. */
  readonly #verdicts: ResponseCache<Verdict>;

  constructor(api: HubApi, client: Pick<HubClient, "hasToken" | "callerTokens">, clock: Clock) {
    this.#api = api;
    this.#client = client;
    this.#publicAccess = new ResponseCache(clock, rememberedMax);
    this.#verdicts = new ResponseCache(clock, rememberedMax);
  }

  /** Throws the error that the Hub gives this caller. */
  async authorize(
    repository: HubRepository,
    { token, to, orMount = false }: AccessRequest,
    signal: AbortSignal | undefined,
  ): Promise<AccessNotes> {
    const publicAccess = await this.#publicAccessOf(repository, signal);
    const facts = "facts" in publicAccess ? publicAccess.facts : undefined;
    if (facts !== undefined && !facts.private && (facts.gated === false || to === "names")) return notesOf(facts);
    const notes = facts === undefined ? { private: "true" } : notesOf(facts);
    if (orMount && (await this.#mayMountRead(repository, signal))) return notes;
    if (token === undefined) {
      throw "refusal" in publicAccess ? publicAccess.refusal : gatedError(repository, orMount);
    }
    const { refusal } = await this.#verdict(repository, token, signal);
    if (refusal !== undefined) throw refusal;
    if (!(await this.#mayMountRead(repository, signal).catch(() => false)))
      this.#client.callerTokens.add(repository, token);
    return notes;
  }

  async #mayMountRead(repository: HubRepository, signal: AbortSignal | undefined): Promise<boolean> {
    return this.#client.hasToken && (await this.#verdict(repository, undefined, signal)).refusal === undefined;
  }

  /** `token` is undefined for the mount's own. */
  #verdict(repository: HubRepository, token: string | undefined, signal: AbortSignal | undefined): Promise<Verdict> {
    const key = `${token === undefined ? "mount" : digestHex("sha256", token)} ${repository.kind} ${repository.name}`;
    return this.#verdicts.get(key, signal, (until) => this.#judge(repository, token, until));
  }

  async #publicAccessOf(repository: HubRepository, signal: AbortSignal | undefined): Promise<PublicAccess> {
    const key = `${repository.kind} ${repository.name}`;
    try {
      return await this.#publicAccess.get(key, signal, (until) => this.#fetchPublicAccess(repository, until));
    } catch (error) {
      const last = this.#publicAccess.last(key);
      const isUnavailable = isHeadpondError(error, "under-store", "timeout", "overloaded");
      if (isUnavailable && last !== undefined && last.ageMs < staleMsMax) return last.value;
      throw error;
    }
  }

  async #fetchPublicAccess(repository: HubRepository, signal: AbortSignal): Promise<Answer<PublicAccess>> {
    try {
      const call = { signal, token: null };
      const facts = await (isPublisher(repository)
        ? this.#api.publisher(repository, call)
        : this.#api.repository(repository, call));
      return { value: { facts }, ttlMs: publicMs };
    } catch (error) {
      if (!isHeadpondError(error, "unauthenticated", "denied", "not-found")) throw error;
      return { value: { refusal: error }, ttlMs: refusedMs };
    }
  }

  async #judge(repository: HubRepository, token: string | undefined, signal: AbortSignal): Promise<Answer<Verdict>> {
    const verdict = await this.#api.authCheck(
      repository,
      token === undefined ? { signal, isOfMount: true } : { signal, token },
    );
    if (verdict.allowed) return { value: { refusal: undefined }, ttlMs: allowedMs };
    return { value: { refusal: verdict.refusal }, ttlMs: refusedMs };
  }
}

/** The Hub's error for an anonymous caller, built without a request. */
function gatedError({ kind, name }: HubRepository, orMount: boolean): HeadpondError {
  const message = `Access to ${kind} ${name} is restricted. You must have access to it and be authenticated to access it. Please log in.`;
  return new HeadpondError(
    "unauthenticated",
    `${kind} ${name} is gated: accept its conditions on the Hub, then ${orMount ? tokenRemedy : "set HF_TOKEN to a token of that account"}`,
    {
      details: { hubStatus: 401, hubError: "GatedRepo", hubMessage: message },
    },
  );
}

function notesOf({
  id,
  gated,
  license,
  pipelineTag,
  libraryName,
  trustedKernelPublisher,
}: RepositoryFacts): AccessNotes {
  const notes = Object.entries({ id, gated, license, pipelineTag, libraryName, trustedKernelPublisher });
  return Object.fromEntries(notes.filter((note): note is [string, string] => typeof note[1] === "string"));
}
