/**
 * Who may have what, as the Hub judges it for a caller and the token that he shows:
 *
 * - what is public is so for everybody. The Hub is asked that without a token, and no more often than every ten minutes while it is wanted;
 * - names in a gated repository are public, its bytes are for those whom the Hub lets read them;
 * - a yes holds for five minutes, a no for one. Without a verdict nobody gets anything, except that what was public stays so while the Hub is away.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { AccessNotes, AccessRequest } from "../under-store.ts";
import type { HubApi, RepositoryFacts } from "./api.ts";
import { type Answer, HubResponses } from "./responses.ts";
import type { HubRepository } from "./uri.ts";

/** What everybody may know; or why nobody may without a token. */
type Publicity = { readonly facts: RepositoryFacts } | { readonly refusal: HeadpondError };
type Verdict = { readonly refusal: HeadpondError | undefined };

const minuteMs = 60_000;
const publicMs = 10 * minuteMs;
const allowedMs = 5 * minuteMs;
const refusedMs = minuteMs;
/** How long the last word on what is public stands while the Hub cannot be reached. */
const awayMsMax = 24 * 60 * minuteMs;
const rememberedMax = 10_000;

export class HubPermissions {
  readonly #api: HubApi;
  readonly #publicity: HubResponses<Publicity>;
  /** By repository and a digest of the token: tokens of callers are not kept. */
  readonly #verdicts: HubResponses<Verdict>;

  constructor(api: HubApi, clock: Clock) {
    this.#api = api;
    this.#publicity = new HubResponses(clock, rememberedMax);
    this.#verdicts = new HubResponses(clock, rememberedMax);
  }

  /** Throws what the Hub says to this caller. */
  async authorize(
    repository: HubRepository,
    { token, to }: AccessRequest,
    signal: AbortSignal | undefined,
  ): Promise<AccessNotes> {
    const publicity = await this.#publicityOf(repository, signal);
    const facts = "facts" in publicity ? publicity.facts : undefined;
    if (facts !== undefined && !facts.private && (facts.gated === false || to === "names")) return notesOf(facts);
    if (token === undefined) {
      throw "refusal" in publicity ? publicity.refusal : gatedError(repository);
    }
    const question = `${to} ${digestHex("sha256", token)} ${repository.kind} ${repository.name}`;
    const { refusal } = await this.#verdicts.get(question, signal, (until) => this.#judge(repository, token, until));
    if (refusal !== undefined) throw refusal;
    return facts === undefined ? { private: "true" } : notesOf(facts);
  }

  async #publicityOf(repository: HubRepository, signal: AbortSignal | undefined): Promise<Publicity> {
    const question = `${repository.kind} ${repository.name}`;
    try {
      return await this.#publicity.get(question, signal, (until) => this.#askPublicity(repository, until));
    } catch (error) {
      const last = this.#publicity.last(question);
      const isAway = isHeadpondError(error, "under-store", "timeout", "overloaded");
      if (isAway && last !== undefined && last.ageMs < awayMsMax) return last.value;
      throw error;
    }
  }

  async #askPublicity(repository: HubRepository, signal: AbortSignal): Promise<Answer<Publicity>> {
    try {
      return { value: { facts: await this.#api.repository(repository, { signal, token: null }) }, keptMs: publicMs };
    } catch (error) {
      if (!isHeadpondError(error, "unauthenticated", "denied", "not-found")) throw error;
      return { value: { refusal: error }, keptMs: refusedMs };
    }
  }

  async #judge(repository: HubRepository, token: string, signal: AbortSignal): Promise<Answer<Verdict>> {
    const verdict = await this.#api.authCheck(repository, { signal, token });
    if (verdict.allowed) return { value: { refusal: undefined }, keptMs: allowedMs };
    return { value: { refusal: verdict.refusal }, keptMs: refusedMs };
  }
}

/** As the Hub answers who has no token, without asking it. */
function gatedError({ kind, name }: HubRepository): HeadpondError {
  const message = `Access to ${kind} ${name} is restricted. You must have access to it and be authenticated to access it. Please log in.`;
  return new HeadpondError(
    "unauthenticated",
    `${kind} ${name} is gated: ask with a token of an account that may read it`,
    {
      details: { hubStatus: 401, hubError: "GatedRepo", hubMessage: message },
    },
  );
}

function notesOf({ id, gated, license }: RepositoryFacts): AccessNotes {
  return { id, ...(gated === false ? {} : { gated }), ...(license === undefined ? {} : { license }) };
}
