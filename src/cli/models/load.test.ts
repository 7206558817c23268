import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { ConnectOptions } from "../../client/connect.ts";
import { Context } from "../core/context.ts";
import { follow } from "./load.ts";

for (const { flags, stated, minutes } of [
  { flags: {}, stated: "about 5m 0s", minutes: 5 },
  { flags: { timeout: "2m" }, stated: "1m 59s at most", minutes: 2 },
]) {
  test(`a load that loses its masters says that it waits for ${stated}, and ends then`, async ({ mock }) => {
    const context = new Context({ masters: "localhost:1", ...flags }, new AbortController().signal);
    const notes: string[] = [];
    let nowMs = 0;
    mock.method(context.output, "note", (text: string) => notes.push(text));
    mock.method(context.clock, "monotonicMs", () => nowMs);
    mock.method(context.clock, "sleep", async (durationMs: number) => {
      nowMs += durationMs;
    });
    mock.method(context, "connect", ({ onWait, timeoutMs = 0 }: ConnectOptions) => ({
      watchJob: () => {
        const error = new HeadpondError("unavailable", "refused");
        nowMs += 1000;
        onWait?.(error, timeoutMs - 1000);
        nowMs += timeoutMs - 1000;
        throw error;
      },
    }));
    await assert.rejects(follow(context, { id: 1 } as JobStatus), /the masters stopped answering/);
    assert.deepEqual(notes, [`waiting for the masters, for ${stated}: refused`]);
    assert.equal(Math.round(nowMs / 60_000), minutes);
  });
}
