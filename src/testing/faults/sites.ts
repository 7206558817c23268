/**
 * A home and two sites behind firewalls that allow only site -> one address of home. Runs inside `runInNamespaces`,
 * prints what it has shown, and fails at the first violation. A lease on a model's directory stands for a pod: it is
 * what the CSI driver takes.
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomFillSync } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { checkCluster } from "../../base/status/checks.ts";
import { MiB } from "../../base/units.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { parseInvitation } from "../../master/sites/invitation.ts";
import { masterService } from "../../rpc/master-service.ts";
import { connectRemote } from "../../under-store/cluster/remote.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { sha256, writeModel } from "../processes/cluster.ts";
import { type HostedCluster, startHostedCluster } from "../processes/hosted-cluster.ts";
import { say } from "../processes/narrated.ts";
import { HostNetwork } from "../processes/network-namespaces.ts";
import { polling } from "../until.ts";

const { methods } = masterService;
const modelBytes = 48 * MiB;
const cutMs = 60_000;
const waitMs = 90_000;
const until = polling({ timeoutMs: waitMs, intervalMs: 200 });
const allMs = 360_000;
const [directory = ""] = process.argv.slice(2);
const network = HostNetwork.create(["home", "eu", "us"]);
const address = `${network.address("home")}:7080`;
const clusters: HostedCluster[] = [];

function on(host: string, command: readonly string[], input = ""): string {
  const [program = "", ...args] = [...network.prefix(host), ...command];
  return execFileSync(program, args, { input, encoding: "utf8" });
}

/** A host may open connections to itself, and a site also to home's address. The counter shows any other attempt. */
function addFirewall(host: string): void {
  const toHome = host === "home" ? "" : `ip daddr ${network.address("home")} tcp dport 7080 accept`;
  const rules = ["type filter hook output priority 0", "oif lo accept", `ip daddr ${network.address("self")} accept`];
  const replies = host === "home" ? "tcp sport 7080 accept" : toHome;
  on(
    host,
    ["nft", "-f", "-"],
    `table ip wall {\nchain out {\n${[...rules, replies, "meta l4proto tcp counter drop"].join("\n")}\n}\n}\n`,
  );
}

function receivedBytes(host: string): number {
  const [link] = JSON.parse(on(host, ["ip", "-j", "-s", "link", "show", "eth0"])) as [
    { stats64: { rx: { bytes: number } } },
  ];
  return link.stats64.rx.bytes;
}

async function start(host: string, settings?: object): Promise<HostedCluster> {
  addFirewall(host);
  const cluster = await startHostedCluster(network, host, directory, settings);
  clusters.push(cluster);
  return cluster;
}

async function ok({ run }: HostedCluster, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await run(...args);
  assert.equal(code, 0, `headpond ${args[0]} ${args[1]}: ${stdout}${stderr}`);
  return stdout;
}

/** Returns the digest of the new version's weights. */
async function publish(home: HostedCluster, ...flags: readonly string[]): Promise<string> {
  const weights = safetensors([modelBytes]);
  randomFillSync(weights, weights.length - modelBytes);
  await writeModel(join(directory, "upload"), { "config.json": "{}", "model.safetensors": weights });
  await ok(home, "publish", join(directory, "upload"), "acme/chat", ...flags);
  return sha256(weights);
}

/** Returns a function that hashes the pod's weights. */
async function startPod({ client }: HostedCluster): Promise<() => Promise<string>> {
  const model = await client.acquireModel("acme/chat@prod", { holder: "pod", signal: AbortSignal.timeout(waitMs) });
  return async () => sha256(await readFile(join(model.directory, "model.safetensors")));
}

async function isReady({ client }: HostedCluster, version: string): Promise<boolean> {
  const versions = await client.policies.versions();
  return versions.some(
    ({ path, readyOn, aliases }) => path.endsWith(version) && readyOn.length > 0 && aliases.includes("prod"),
  );
}

async function hasFinding({ client }: HostedCluster, wanted: string, about: string): Promise<boolean> {
  const findings = checkCluster(await client.facts(await client.cluster()));
  return findings.some(({ code, check, state }) => code === wanted && check === about && state !== "ok");
}

/** Joins as a third site without a cluster, to hold a token and a connection. */
async function showLimits(home: HostedCluster): Promise<void> {
  const { name, secret, ca } = parseInvitation((await home.client.sites.invite("probe", ["/models"])).invitation);
  const options = { addresses: [address], ca, clock: new NodeClock(), logger: silentLogger };
  const { token } = await connectRemote(options).call(methods.admitSite, { name, secret, key: "k".repeat(32) });
  const remote = connectRemote({ ...options, token: () => token });
  await remote.call(methods.stat, { path: "/models/acme/chat" });
  await assert.rejects(remote.call(methods.stat, { path: "/private/secret.txt" }), { code: "denied" });
  await home.client.sites.remove(name);
  await assert.rejects(remote.call(methods.stat, { path: "/models/acme/chat" }), { code: "unauthenticated" });
  say("another path and a revoked token are refused on an open connection");
}

async function main(): Promise<void> {
  const home = await start("home", { sites: { address } });
  await mkdir(join(directory, "store"));
  await writeModel(join(directory, "private"), { "secret.txt": "not for sites" });
  await home.client.mount("/models", `file://${directory}/store`);
  await home.client.mount("/private", `file://${directory}/private`);
  const invitationFile = join(directory, "eu.txt");
  await writeFile(invitationFile, await ok(home, "sites", "invite", "eu", "--path", "/models"));
  const [eu, us] = await Promise.all([start("eu", { site: { invitationFile } }), start("us")]);
  await ok(us, "sites", "join", await ok(home, "sites", "invite", "us", "--path", "/models"));
  await until("both sites have joined", async () => (await home.client.policies.sites()).sites.length === 2);

  const policy = "policy set chat --match /models/acme/chat --to all --keep 2 --alias prod --wait-for-sites";
  await ok(home, ...policy.split(" "));
  const first = await publish(home, "--wait");
  for (const site of [eu, us]) await until("v1 is ready at a site", () => isReady(site, "v1"));
  const euPod = await startPod(eu);
  const usPod = await startPod(us);
  assert.deepEqual([await euPod(), await usPod()], [first, first]);
  assert.match(await ok(home, "sites"), /eu +\w+ +\/models +1 .*\nus +\w+ +\/models +1 /);
  say("a version published at home is ready at both sites");
  await showLimits(home);

  // Both loads are running when one site is cut off and the other revoked.
  const before = { eu: receivedBytes("eu"), us: receivedBytes("us") };
  const loaded = (site: "eu" | "us"): number => (receivedBytes(site) - before[site]) / modelBytes;
  for (const site of ["eu", "us"]) network.slow(site, 16_000);
  const second = await publish(home);
  await until("both sites load v2", () => loaded("eu") > 0.1 && loaded("us") > 0.1);
  network.cut(["home", "eu"]);
  const cutAtMs = performance.now();
  await home.client.sites.revoke("us");
  assert.ok(loaded("eu") < 0.9, "the load was over before the cut");
  assert.equal(await (await startPod(eu))(), first);

  await until("us knows that it is revoked", () => hasFinding(us, "site-revoked", "home"));
  await until("home reports the revoked site", () => hasFinding(home, "site-revoked", "site us"));
  await until("home reports the silent site", () => hasFinding(home, "site-silent", "site eu"));
  await until("eu reports the cut", () => hasFinding(eu, "home", "home"));
  await sleep(Math.max(0, cutAtMs + cutMs - performance.now()));
  assert.equal(await (await startPod(eu))(), first);
  say("pods of the cached version start during a minute without the link");
  assert.ok(loaded("us") < 0.9 && !(await isReady(us, "v2")), `the revoked site got ${loaded("us")} of the model`);
  assert.equal(await usPod(), first);
  say(`the revoked site's transfer ended at ${loaded("us").toFixed(2)} of the model, and its pod keeps its files`);

  network.heal();
  const healedMs = performance.now();
  await until("the load has resumed and finished", () => isReady(eu, "v2"));
  assert.deepEqual([await (await startPod(eu))(), await euPod()], [second, first]);
  const seconds = ((performance.now() - healedMs) / 1000).toFixed(1);
  say(`v2 is ready ${seconds} s after the link returned, for ${loaded("eu").toFixed(2)} times its size`);
  for (const host of ["home", "eu", "us"]) {
    assert.match(
      on(host, ["nft", "list", "table", "ip", "wall"]),
      /counter packets 0 /,
      `${host} dialled another address`,
    );
  }
}

try {
  await Promise.race([main(), sleep(allMs).then(() => assert.fail(`not done after ${allMs} ms`))]);
  say("done");
  process.exit(0);
} catch (error) {
  process.stderr.write(`${clusters.map(({ logs }) => logs()).join("\n")}\n${(error as Error).stack}\n`, () =>
    process.exit(1),
  );
}
