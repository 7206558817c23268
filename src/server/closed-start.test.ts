import assert from "node:assert/strict";
import { test } from "node:test";
import { loadConfig } from "../base/config-loader.ts";
import { requireMasterCanServe, requireWorkerCanServe } from "./closed-start.ts";

const plain = { network: {} } as never;
const withSecret = { network: {}, nodeToken: "secret" } as never;
const withTls = { network: { tls: {} } } as never;
const raft = { "journal.type": "raft", "journal.raft.members": { m1: "127.0.0.1:7072", m2: "198.51.100.2:7072" } };
const refusal = /198\.51\.100\.2.*TLS and access control.*cluster\.open: true/;

for (const [role, flags, secretSuffices] of [
  ["worker", { "worker.masters": ["198.51.100.2:7070"] }, true],
  ["worker", { "worker.advertise": "198.51.100.2" }, true],
  ["worker", { "worker.data": "198.51.100.2:7080" }, true],
  ["master", { "master.advertise": "198.51.100.2" }, true],
  ["master", raft, false],
] as const) {
  test(`a ${role} with ${JSON.stringify(flags)} starts only with a credential, or in an open cluster`, async () => {
    const check = role === "worker" ? requireWorkerCanServe : requireMasterCanServe;
    const { config } = loadConfig({ flags });
    await assert.rejects(check(config, plain), refusal);
    await (secretSuffices ? check(config, withSecret) : assert.rejects(check(config, withSecret), refusal));
    await check(config, withTls);
    for (const yes of [true, "TRUE", "yes", "on", 1])
      await check(loadConfig({ flags: { ...flags, "cluster.open": yes } }).config, plain);
  });
}

test("nodes with default settings start, and a master does not join others without a credential", async () => {
  const { config } = loadConfig({});
  await requireWorkerCanServe(config, plain);
  await requireMasterCanServe(config, plain, ["localhost"]);
  await assert.rejects(requireMasterCanServe(config, plain, ["198.51.100.2"]), refusal);
});
