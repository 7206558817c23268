/**
 * The clusters of the `site-link` benchmark, run inside `runInNamespaces`. Home has TLS and access control, and starts
 * with empty caches. Its firewall admits only connections to a load balancer. Prints one JSON line per result.
 *
 * Usage: `site-link-in-namespaces.ts DIRECTORY MIB WORKERS OUTAGE_SECONDS [IS_LOSSY]`
 */

import { execFile, execFileSync, spawn } from "node:child_process";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import type { JobStatus } from "../../src/base/jobs.ts";
import { MiB } from "../../src/base/units.ts";
import { Balancer } from "../../src/testing/memory/balancer.ts";
import { headpondBin, startConfiguredRole } from "../../src/testing/processes/role-process.ts";
import { startSecureHome } from "../../src/testing/processes/secure-home.ts";
import { type Result, round } from "./benchmark.ts";
import { writeRandomFile } from "./random-file.ts";

const [directory = "", ...numbers] = process.argv.slice(2);
const [mib = 0, workerCount = 0, outageSeconds = 0, isLossy = 0] = numbers.map(Number);
const modelBytes = mib * MiB;
const interruptedBytes = modelBytes / 2;
/** The first rate is low enough that the link is the limit, and not the CPU. */
const [bytesPerSecond, oneWaySeconds, loss] = isLossy === 0 ? [10e6, 0.025, 0] : [50e6, 0.075, 0.001];
const homeHost = "198.18.0.1";
const siteHost = "198.18.0.2";
const port = 443;
const prefix = ["ip", "netns", "exec", "site"];
const masters = ["127.0.0.1:7070"];

const crossedBytes = await startLink();
const store = join(directory, "store");
await mkdir(store);
await writeRandomFile(store, "steady", modelBytes);
if (outageSeconds > 0) await writeRandomFile(store, "interrupted", interruptedBytes);
const [home] = await Promise.all([startSecureHome(join(directory, "home"), store, workerCount), startSite()]);
const balancer = await Balancer.listen(home.dataAddresses, homeHost, port);
// The worker itself must be the link's sender, as it is behind a load balancer that forwards packets.
if (loss > 0) forwardPackets(home.dataAddresses[0]?.port);
const options = [`ca=${home.ca}`, `token=${home.siteToken}`].flatMap((option) => ["--option", option]);
await atSite("mount", "/models", `headpond://${balancer.address}/models`, ...options);

const steady = await load("steady");
emit("link_utilization", modelBytes / steady.seconds / bytesPerSecond);
emit("link_amplification", steady.bytes / modelBytes);
if (outageSeconds > 0) {
  const [interrupted] = await Promise.all([load("interrupted"), cutHalfway()]);
  emit(`link_amplification_with_${outageSeconds}s_outage`, interrupted.bytes / interruptedBytes);
}
const refused = /counter packets (\d+)/.exec(shell("nft list table ip firewall"))?.[1];
if (refused !== "0") throw new Error(`the firewall refused ${refused} packets to other addresses`);
process.exit(0);

/** Returns a function that gives the bytes which have crossed towards the site. */
async function startLink(): Promise<() => Promise<number>> {
  const script = fileURLToPath(new URL("delay-line.py", import.meta.url));
  const words = [script, "home0", "site0", oneWaySeconds, bytesPerSecond, loss].map(String);
  const line = spawn("python3", words, { stdio: ["pipe", "pipe", "inherit"] });
  const answers = createInterface({ input: line.stdout })[Symbol.asyncIterator]();
  await answers.next();
  shell(`mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns; ip netns add site; ip link set site0 netns site
    ip link set lo up; ip address add ${homeHost}/24 dev home0; ip link set home0 up txqueuelen 5000
    ip -n site link set lo up; ip -n site address add ${siteHost}/24 dev site0
    ip -n site link set site0 up txqueuelen 5000
    nft add table ip firewall; nft 'add chain ip firewall in { type filter hook input priority 0; }'
    nft add rule ip firewall in iifname home0 tcp dport ${port} accept
    nft add rule ip firewall in iifname home0 counter drop`);
  return async () => {
    line.stdin.write("\n");
    return Number((await answers.next()).value);
  };
}

/** Bypasses the load balancer, and makes CUBIC the default on the link. */
function forwardPackets(workerPort: number | undefined): void {
  shell(`ip route add ${siteHost}/32 dev home0 congctl cubic; echo 1 >/proc/sys/net/ipv4/conf/home0/route_localnet
    nft 'add chain ip firewall before { type nat hook prerouting priority -100; }'
    nft add rule ip firewall before iifname home0 tcp dport ${port} dnat to 127.0.0.1:${workerPort}
    nft insert rule ip firewall in iifname home0 ct status dnat accept`);
}

async function startSite(): Promise<void> {
  const master = { dir: join(directory, "master"), rpc: masters[0], http: "127.0.0.1:7071" };
  await startConfiguredRole("master", "master", directory, { master }, { prefix });
  for (let index = 0; index < workerCount; index++) {
    const id = `s${index}`;
    const dirs = [{ path: join(directory, id), capacity: "10GiB" }];
    const [data, http] = [7100, 7200].map((first) => `127.0.0.1:${first + index}`);
    await startConfiguredRole(id, "worker", directory, { worker: { id, masters, dirs, data, http } }, { prefix });
  }
}

async function load(name: string): Promise<{ readonly seconds: number; readonly bytes: number }> {
  const before = await crossedBytes();
  const job = JSON.parse(await atSite("load", `/models/${name}`, "--to", "all")) as JobStatus;
  if (job.state !== "succeeded" || job.workers.length !== workerCount) throw new Error(JSON.stringify(job));
  return { seconds: ((job.finishedMs ?? Number.NaN) - job.createdMs) / 1000, bytes: (await crossedBytes()) - before };
}

/** Drops all packets for a while. Fails unless the site serves the cached file meanwhile. */
async function cutHalfway(): Promise<void> {
  const halfway = (await crossedBytes()) + interruptedBytes / 2;
  while ((await crossedBytes()) < halfway) await sleep(100);
  shell(`nft add table ip cut
    nft 'add chain ip cut in { type filter hook input priority -1; }'; nft add rule ip cut in iifname home0 drop
    nft 'add chain ip cut out { type filter hook output priority -1; }'; nft add rule ip cut out oifname home0 drop`);
  await sleep(outageSeconds * 1000);
  await atSite("fs", "cp", "/models/steady", "./copy");
  shell(`cmp ${join(directory, "copy")} ${join(store, "steady")}; nft delete table ip cut`);
}

async function atSite(...args: readonly string[]): Promise<string> {
  const words = [...prefix.slice(1), process.execPath, headpondBin, ...args, "--masters", ...masters, "--json"];
  return (await promisify(execFile)("ip", words, { cwd: directory })).stdout;
}

function shell(script: string): string {
  return execFileSync("sh", ["-ec", script], { encoding: "utf8" });
}

function emit(metric: string, value: number): void {
  const conditions = `${mib} MiB, ${workerCount} workers on each side, TLS, ${bytesPerSecond / 1e6} MB/s, ${2000 * oneWaySeconds} ms round trip, ${100 * loss} % loss`;
  const result: Result = { system: "headpond", metric, value: round(value), unit: "1", runs: 1, conditions };
  console.log(JSON.stringify(result));
}
