import assert from "node:assert/strict";
import { test } from "node:test";
import { loadConfig } from "../base/config-loader.ts";
import { type LogFields, silentLogger } from "../io/logger.ts";
import { Joining } from "./joining.ts";
import { makeRuntime } from "./serve.ts";

test("a joining master reports at once which masters it asks and until when, and finally that none answers", async () => {
  const { config } = loadConfig({ file: { journal: { type: "raft" } } });
  const notes: (LogFields | undefined)[] = [];
  const logger = {
    ...makeRuntime(config).logger,
    ...silentLogger,
    info: (_: string, fields?: LogFields) => notes.push(fields),
  };
  const seeds = ["127.0.0.1:1", "127.0.0.1:2"];
  const { signal } = new AbortController();
  const options = { seeds, replace: undefined, learner: false, timeoutMs: 300, signal };
  const startMs = Date.now();
  const prepared = new Joining(config, { ...makeRuntime(config), logger }, options).prepare();
  assert.deepEqual(notes[0]?.["masters"], seeds);
  const notedMs = Number(notes[0]?.["until"]) - options.timeoutMs;
  assert.ok(notedMs >= startMs && notedMs <= Date.now());
  await assert.rejects(prepared, /--join 127.0.0.1:1,127.0.0.1:2: no master answers .*master\.rpc/);
});
