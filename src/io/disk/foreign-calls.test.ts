import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import type { Disk } from "./disk.ts";
import { ForeignCalls, foreignCallLimits, foreignDisk } from "./foreign-calls.ts";

const { storeCallsMax, storesMax, callsMax, waitingMax } = foreignCallLimits;

/** Calls below /hung return only after `resume`. */
function hangingDisk() {
  const { promise, resolve } = Promise.withResolvers<void>();
  const state = { hangingCount: 0, resume: resolve };
  const stat = async (path: string) => {
    if (!path.startsWith("/hung")) return path;
    state.hangingCount++;
    await promise;
    return path;
  };
  const open = async (path: string) => ({ descriptor: 7, stat: () => stat(path) });
  return { state, disk: { stat, open } as unknown as Disk };
}

test("a hanging store takes a limited number of threads, also through open files, and others continue", async () => {
  const { state, disk } = hangingDisk();
  const hung = foreignDisk(disk, "/hung");
  const file = await hung.open("/hung/file", "read");
  assert.equal(file.descriptor, 7);
  const calls = Array.from({ length: 100 }, (_, i) => (i % 2 === 0 ? file.stat() : hung.stat("/hung/file")));
  calls.push(foreignDisk(disk, "/hung").stat("/hung/file"));
  assert.equal(await foreignDisk(disk, "/good").stat("/good/file"), "/good/file");
  assert.equal(state.hangingCount, storeCallsMax);
  state.resume();
  assert.deepEqual(new Set(await Promise.all(calls)), new Set(["/hung/file"]));
});

test("a healthy store is served beside 60 hanging ones, and any number of them take a bounded number of threads", async () => {
  const { state, disk } = hangingDisk();
  const hang = (from: number, to: number) =>
    Array.from({ length: (to - from) * 20 }, (_, i) =>
      foreignDisk(disk, `/hung${from + Math.floor(i / 20)}`).stat("/hung"),
    );
  const calls = hang(0, 60);
  await turn();
  assert.equal(state.hangingCount, storesMax * storeCallsMax + 60 - storesMax);
  await Promise.all(Array.from({ length: 50 }, () => foreignDisk(disk, "/good").stat("/good/file")));
  calls.push(...hang(60, 200));
  await turn();
  assert.equal(state.hangingCount, callsMax);
  state.resume();
  await Promise.all(calls);
});

test("a failed call frees its slot, and a full queue refuses with the store's name", async () => {
  const calls = new ForeignCalls(storeCallsMax);
  await assert.rejects(calls.run("/nfs", () => Promise.reject(new Error("EIO"))));
  assert.equal(await calls.run("/nfs", async () => 1), 1);
  const never = (): Promise<never> => new Promise(() => {});
  for (let i = 0; i <= waitingMax; i++) void calls.run("/nfs", never);
  await assert.rejects(calls.run("/nfs", never), /the file system of \/nfs does not respond/);
});
