import assert from "node:assert/strict";
import { test } from "node:test";
import { SingleFlight } from "./single-flight.ts";

test("concurrent callers of one key share a run, and a later caller starts a new one", async () => {
  const flights = new SingleFlight<string, number>();
  let runs = 0;
  const task = async () => ++runs;
  assert.deepEqual(await Promise.all(["a", "a", "b"].map((key) => flights.run(key, task))), [1, 1, 2]);
  assert.equal(flights.size, 0);
  assert.equal(await flights.run("a", task), 3);
});

test("a failure reaches every caller, and is not kept", async () => {
  const flights = new SingleFlight<string, string>();
  const calls = [flights.run("a", () => Promise.reject(new Error("down"))), flights.run("a", async () => "unused")];
  await Promise.all(calls.map((call) => assert.rejects(call, /down/)));
  assert.equal(await flights.run("a", async () => "up"), "up");
});
