/** The engine's output for one fixed input: log-probabilities, or the values of an embedding or reward model. Pure. */

import { parseJson } from "../../../base/lenient.ts";

export type Score = readonly number[];

/** Token ids need no tokenizer, and every vocabulary has these. A model is unsure how they continue, so any change shows. */
const tokens = [71, 13, 97, 29, 53, 11, 83, 41, 17, 89, 37, 61];
/** What vLLM reports for a log-probability of minus infinity. */
const impossible = -9999;
const notFinite = /\bnans?\b|\binfinity\b|out of range float/i;
/** For the last digits of equal results. */
const roundingError = 1e-6;
const noiseMargin = 3;
/**
 * A test passes if any score after the reload is within the noise of those before it. A sound engine fails only if its
 * first 5 scores of 15 lie apart from the rest. At most 3 of the 3,003 choices of 5 do, whatever the kind of noise.
 */
export const testScores = { before: 5, afterMax: 10 } as const;

/** A `comparison` covers both prefill and decoding. One pass over the weights shows `finiteness`, while requests wait. */
export type ScoreUse = "comparison" | "finiteness";

/** An engine has one of these routes. */
export function scoringRequests(use: ScoreUse): Record<string, object> {
  return {
    "/v1/completions": {
      prompt: tokens,
      max_tokens: use === "comparison" ? 3 : 1,
      temperature: 0,
      logprobs: 0,
      ignore_eos: true,
      return_tokens_as_token_ids: true,
    },
    "/pooling": { input: tokens },
  };
}

type Response = {
  readonly choices?: readonly { readonly logprobs?: { readonly token_logprobs?: unknown } | null }[];
  readonly data?: readonly { readonly data?: unknown }[];
};

/** Undefined if the response has none. JSON has no NaN, so vLLM writes null or fails the request. */
export function parseScore(status: number, text: string): Score | undefined {
  const response = status === 200 ? (parseJson(text) as Response | undefined) : undefined;
  if (!response) return status !== 404 && notFinite.test(text) ? [Number.NaN] : undefined;
  const { choices, data } = response;
  const values = [choices?.[0]?.logprobs?.token_logprobs ?? data?.[0]?.data ?? []].flat(4) as unknown[];
  if (values.length === 0) return undefined;
  return values.map((value) => (typeof value === "number" && value !== impossible ? value : Number.NaN));
}

export function isFiniteScore(score: Score): boolean {
  return score.every(Number.isFinite);
}

/** Whether `after` is about as close to one of the earlier scores as those are to each other. */
export function isWithinNoise(before: readonly Score[], after: Score): boolean {
  const noise = Math.max(...before.flatMap((one) => before.map((other) => distance(one, other))));
  return before.some((each) => distance(each, after) <= noiseMargin * noise + roundingError);
}

function distance(one: Score, other: Score): number {
  if (one.length !== other.length) return Number.NaN;
  return one.reduce((most, value, at) => Math.max(most, Math.abs(value - (other[at] ?? 0))), 0);
}
