import assert from "node:assert/strict";
import { test } from "node:test";
import type { WaitingReader } from "../../base/status/waits.ts";
import { isClientNamed, type ReportingWorker, readerWaits, reportedReaders } from "./reader-waits.ts";

const path = "/models/a";
const reader = (fields: object = {}) =>
  ({
    gateway: "s3",
    address: "10.1.0.7",
    path,
    why: { cause: "origin-slow" },
    reads: 1,
    waitedMs: 5000,
    idleMs: 0,
    ...fields,
  }) as WaitingReader;
const worker = (i: number, ...readers: WaitingReader[]) =>
  ({
    id: `w${i}`,
    address: { data: `10.0.0.${i}:7080` },
    readers,
    readersWallMs: 100_000,
    originRate: 10,
    peerRate: 0,
  }) as unknown as ReportingWorker;
const waitsOf = (...workers: ReportingWorker[]) => readerWaits(reportedReaders(workers), () => undefined);

test("a thousand readers with one cause are one wait, which began with the first", () => {
  const waits = waitsOf(...Array.from({ length: 1000 }, (_, i) => worker(i, reader({ waitedMs: i }))));
  assert.deepEqual(
    waits.map(({ readerCount, readers, workers, sinceMs }) => [readerCount, readers?.length, workers?.[0], sinceMs]),
    [[1000, 10, "w999", 99_001]],
  );
});

test("a read that is tried at other workers counts once", () => {
  const fromGateway = reader({ gateway: "sdk", address: "10.0.0.1" });
  assert.equal(waitsOf(worker(1, reader()), worker(2, fromGateway), worker(3, fromGateway))[0]?.readerCount, 1);
  const [failed, current] = [reader({ gateway: "sdk", reads: 0 }), reader({ gateway: "sdk" })];
  assert.deepEqual(waitsOf(worker(1, failed), worker(2, current))[0]?.workers, ["w2"]);
});

test("the time left is what the worker lacks of the model at its rate", () => {
  const model = { path, bytes: 1000, places: [{ worker: "w1", bytes: 400 }] } as never;
  const [wait] = readerWaits(reportedReaders([worker(1, reader())]), () => model);
  assert.deepEqual([wait?.etaSeconds, wait?.bytesDone], [60, 400]);
});

test("a cause of a later release is left out", () => {
  assert.deepEqual(waitsOf(worker(1, reader({ why: { cause: "solar-flare" } }))), []);
});

test("a client is found by address, caller, or pod with or without its namespace", () => {
  const client = { address: "10.1.0.7", caller: "Ann", pod: "ml/vllm-0" };
  for (const word of ["10.1.0.7", "ann", " ML/vllm-0", "vllm-0"]) assert.ok(isClientNamed(word, client), word);
  for (const word of ["10.1.0", "ml", ""]) assert.ok(!isClientNamed(word, client), word);
});
