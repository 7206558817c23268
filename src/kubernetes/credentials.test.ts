import assert from "node:assert/strict";
import { randomUUID, X509Certificate } from "node:crypto";
import { test } from "node:test";
import { holderOf, isIssuedBy } from "../io/tls/certificates.ts";
import { type Entries, ensureCredentials, type ObjectStore } from "./credentials.ts";

const dayMs = 86_400_000;

function start() {
  const [secrets, configMaps] = [new Map<string, Entries>(), new Map<string, Entries>()];
  const storeOf = (objects: Map<string, Entries>): ObjectStore => ({
    read: async (name) => objects.get(name),
    write: async (name, entries) => void objects.set(name, entries),
  });
  /** Returns the names of the Secrets that changed. */
  const ensure = async (day: number, names = ["worker", "mirror.svc"]): Promise<string[]> => {
    const outcomes = await ensureCredentials(
      {
        generated: { admin: () => ({ token: randomUUID() }) },
        authority: "ca",
        certificates: [
          { secret: "master", use: "master", names: ["master"] },
          { secret: "worker", use: "worker", names },
        ],
        days: 90,
      },
      { secrets: storeOf(secrets), configMaps: storeOf(configMaps), nowMs: Date.UTC(2027, 0) + day * dayMs },
    );
    return outcomes.filter(({ action }) => action !== "kept").map(({ name }) => name);
  };
  return { secrets, configMaps, ensure };
}

test("credentials are generated once, and certificates renewed after two thirds of their lifetime", async () => {
  const { secrets, configMaps, ensure } = start();
  assert.deepEqual(await ensure(0), ["admin", "ca", "master", "worker"]);
  const first = new Map(secrets);
  assert.deepEqual(await ensure(59), []);
  assert.deepEqual(secrets, first);
  assert.deepEqual(await ensure(61), ["master", "worker"]);
  assert.deepEqual([secrets.get("admin"), secrets.get("ca")], [first.get("admin"), first.get("ca")]);
  const worker = new X509Certificate(secrets.get("worker")?.["tls.crt"] ?? "");
  assert.equal(worker.validToDate.getTime(), Date.UTC(2027, 0) + 151 * dayMs);
  assert.equal(holderOf(worker).limitedTo, "worker");
  assert.deepEqual(configMaps.get("ca"), { "ca.crt": first.get("ca")?.["tls.crt"] });
  assert.ok(isIssuedBy(worker, new X509Certificate(configMaps.get("ca")?.["ca.crt"] ?? "")));
});

test("a certificate is replaced if its names, its role or its CA are wrong", async () => {
  const { secrets, configMaps, ensure } = start();
  await ensure(0, ["worker"]);
  assert.deepEqual(await ensure(0, ["master"]), ["worker"]);
  secrets.set("worker", secrets.get("master") ?? {});
  assert.deepEqual(await ensure(0, ["master"]), ["worker"]);
  secrets.delete("ca");
  assert.deepEqual(await ensure(0, ["master"]), ["ca", "master", "worker"]);
  assert.equal(configMaps.get("ca")?.["ca.crt"], secrets.get("ca")?.["tls.crt"]);
});
