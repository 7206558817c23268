import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { engineLimits, type StartReport } from "../../base/models/engine-report.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { Context } from "../core/context.ts";
import type { EngineModel } from "./engine-models.ts";
import type { WatchedStart } from "./handover.ts";
import { reportStart, watchedStart } from "./start-reports.ts";

function watch(command: string, word = "acme/chat@prod") {
  const model = { word, refs: [], source: { path: "/models/acme/chat/v1", version: "c" } } as unknown as EngineModel;
  return watchedStart({ flags: {}, argv: command.split(" "), worker: "w1" as WorkerId }, model);
}

test("only servers are watched, each by its own port and alias", () => {
  assert.equal(watch("python evaluate.py"), undefined);
  assert.equal(watch("python serve.py --port=81")?.url, "http://127.0.0.1:81/health");
  assert.equal(watch("llama-server -hf acme/chat")?.url, "http://127.0.0.1:8080/health");
  const aliases = ["/models/acme/chat@prod", "acme/chat@prod:Q8_0", "acme/chat"].map(
    (word) => watch("vllm serve", word)?.alias,
  );
  assert.deepEqual(aliases, ["prod", "prod", "main"]);
});

test("the helper reports how far the engine has got when it exits", async (t) => {
  const server = createServer(({ url = "" }, response) => response.writeHead(Number(url.slice(1))).end());
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const reportsOf = async (status: number, livesMs: number, isLoading = false): Promise<string[]> => {
    const [clock, exit, waiting] = [new ManualClock(), new AbortController(), Promise.withResolvers<void>()];
    const reports: string[] = [];
    const sleep = (ms: number, signal: AbortSignal) => {
      waiting.resolve();
      return clock.sleep(ms, signal);
    };
    const leases = {
      reportStart: async ({ stage, hasExited }: StartReport) => reports.push(hasExited ? `exit ${stage}` : stage),
    };
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/${status}`;
    const context = { clock: { sleep }, client: () => ({ leases }) } as unknown as Context;
    const done = reportStart(context, { url, isLoading } as WatchedStart, exit.signal);
    await waiting.promise;
    await clock.advance(livesMs);
    exit.abort();
    await done;
    return reports;
  };
  assert.deepEqual(await reportsOf(503, 0), ["exit started"]);
  assert.deepEqual(await reportsOf(503, 0, true), []);
  assert.deepEqual(await reportsOf(404, 0), ["answered", "exit answered"]);
  assert.deepEqual(await reportsOf(200, engineLimits.stayedMs), ["answered", "stayed", "exit stayed"]);
});
