/** Requests behind a NAT gateway with one port, whose only connection belongs to one of two threads. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { IoThread } from "../io-threads.ts";
import { NodeClock } from "../node-clock.ts";
import { connectionTimeout } from "../outbound/failures.ts";
import { ConnectionQueue } from "./connection-queue.ts";
import { type ExchangeResult, ThreadExchange } from "./thread-exchange.ts";

const [connected, other] = [{ isReady: true }, { isReady: true }] as [IoThread, IoThread];
const attempt = { origin: { host: "home.example", port: 7080, secure: true }, proxy: undefined, isOutbound: false };

function behindNat() {
  const queue = new ConnectionQueue(new NodeClock(), 15_000);
  const events: string[] = [];
  let current: PromiseWithResolvers<ExchangeResult> | undefined;
  const request = (name: string, first: IoThread) => {
    const start = (thread: IoThread) =>
      new ThreadExchange(async ({ onUpdate }) => {
        if (thread !== connected || current !== undefined) throw connectionTimeout(attempt, 2500);
        current = Promise.withResolvers();
        events.push(`${name} runs`);
        onUpdate?.({ kind: "head", status: 200, headers: {} });
        return current.promise.finally(() => (current = undefined));
      }, {});
    return queue.request(first, { start, onQueued: () => events.push(`${name} waits`), signal: undefined });
  };
  const finish = async (): Promise<void> => {
    await nextTurn();
    current?.resolve({ framingBytes: 0 });
    await nextTurn();
  };
  return { events, request, finish };
}

test("requests that get no connection take turns on an open one, also of another thread", async () => {
  const { events, request, finish } = behindNat();
  const requests = [request("a", connected), request("b", other), request("c", other)];
  for (const _ of requests) await finish();
  await Promise.all([...requests, request("d", other)]);
  assert.deepEqual(events, ["a runs", "b waits", "c waits", "b runs", "c runs", "d runs"]);
});

test("without an open connection, the timeout is reported", async () => {
  await assert.rejects(behindNat().request("a", other), { code: "timeout" });
});
