import assert from "node:assert/strict";
import { test } from "node:test";
import { type ErrorCode, HeadpondError } from "../base/errors.ts";
import type { JobId } from "../base/ids.ts";
import type { JobState } from "../base/jobs.ts";
import { watchJob } from "./job.ts";
import type { MasterCalls } from "./master-calls.ts";

/** Watches a job over successive streams, each of which yields its states and then fails with its error. */
async function watched(...streams: readonly (readonly [JobState[], ErrorCode?])[]): Promise<JobState[]> {
  const left = [...streams];
  async function* openStream(): AsyncGenerator<{ readonly state: JobState }> {
    const [states, code] = left.shift() ?? assert.fail("one stream too many");
    for (const state of states) yield { state };
    if (code !== undefined) throw new HeadpondError(code, code);
  }
  const seen: JobState[] = [];
  for await (const { state } of watchJob({ openStream } as unknown as MasterCalls, 1 as JobId, {})) seen.push(state);
  return seen;
}

test("a watch continues at the next leader", async () => {
  for (const code of ["not-leader", "unavailable"] as const) {
    assert.deepEqual(await watched([["running"], code], [["succeeded"]]), ["running", "succeeded"], code);
  }
});

test("a job that the next leader does not know either is not found", async () => {
  await assert.rejects(watched([["running"], "not-leader"], [[], "not-found"]), { code: "not-found" });
});

test("a watch that finds no master ends with the first search, which has used the whole timeout", async () => {
  await assert.rejects(watched([["running"], "unavailable"], [[], "unavailable"]), { code: "unavailable" });
});
