import assert from "node:assert/strict";
import { test } from "node:test";
import { loadConfig } from "../base/config-loader.ts";
import { newWorkerId, workerName } from "./worker-name.ts";

const configOf = (worker: object) => loadConfig({ file: { worker } }).config;

test("a new worker is named after its host", () => {
  for (const [worker, name] of [
    [{}, "gpu-3"],
    [{ advertise: "localhost" }, "gpu-3"],
    [{ place: "gcp/us/a/gpu-17" }, "gpu-17"],
    [{ advertise: "GPU-17.internal" }, "gpu-17.internal"],
    [{ advertise: "10.0.0.3" }, "gpu-3-10.0.0.3"],
    [{ advertise: "fd00::3" }, "gpu-3-fd00--3"],
    [{ data: "10.0.0.3:7090" }, "gpu-3-10.0.0.3-7090"],
  ] as const) {
    assert.equal(workerName(configOf(worker), "GPU-3"), name);
  }
});

test("workers with different addresses get different ids, also on one host and on hosts with one name", () => {
  const long = "h".repeat(200);
  const workers = [
    {},
    { data: "0.0.0.0:7090" },
    { data: "127.0.0.2:7080" },
    { data: "127.0.0.1:0" },
    { data: "127.0.0.1:0" },
    ...["10.0.0.1", "10.0.0.2", "gpu.eu.internal", "gpu.us.internal", `${long}.eu`, `${long}.us`].map((advertise) => ({
      advertise,
    })),
  ];
  const ids = workers.map((worker) => newWorkerId(configOf({ place: "a/b/c/gpu", ...worker }), crypto.randomUUID()));
  assert.equal(new Set(ids).size, workers.length);
  for (const id of ids) assert.match(id, /^[\w.-]{1,128}$/);
});
