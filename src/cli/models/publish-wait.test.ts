import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { Context } from "../core/context.ts";
import { awaitPublished } from "./publish-wait.ts";

const published = { model: "/models/acme/chat", path: "/models/acme/chat/v2", version: "v2" };
const loading = { ...published, policy: "chat", policyAlias: "prod", state: "loading", aliases: [], readyOn: [] };
const ready = { ...loading, state: "ready", aliases: ["prod"], readyOn: ["w1"] };
const rejected = { ...loading, isRejected: true, reason: "its pods crash" };

for (const [when, states, code, lastLine] of [
  ["while the version loads", [loading, ready], 0, /v2 is READY on 1 worker/],
  ["after the rollout", [ready], 0, /v2 is READY on 1 worker/],
  ["after a rejection", [rejected], 5, /has not been rolled out: its pods crash/],
] as const) {
  test(`publish --wait exits with ${code} if it cannot list the rollouts ${when}`, async () => {
    const lines: string[] = [];
    const remaining = [...states];
    const context = {
      flags: {},
      signal: new AbortController().signal,
      clock: { monotonicMs: () => 0, sleep: async () => {} },
      client: () => ({
        policies: { versions: async () => [remaining.shift()] },
        rollouts: { list: () => Promise.reject(new HeadpondError("timeout", "the master is busy")) },
      }),
      output: {
        note: (text: string) => lines.push(text),
        message: (_: unknown, text: string) => lines.push(text),
        result: () => {},
      },
    };
    assert.equal(await awaitPublished(context as unknown as Context, published as never, {}), code);
    assert.match(lines.at(-1) ?? "", lastLine);
  });
}
