/** `doctor`: checks this machine and the cluster for common problems, and suggests fixes. */

import type { X509Certificate } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { type Address, parseAddress } from "../base/address.ts";
import type { ClusterStatus, MasterStatus } from "../base/cluster.ts";
import { toHeadpondError } from "../base/errors.ts";
import { findingText } from "../base/models/model-label.ts";
import { backticked } from "../base/shell.ts";
import { Slots } from "../base/slots.ts";
import { checkCluster, type Finding } from "../base/status/checks.ts";
import { formatBytes, formatDuration, GiB } from "../base/units.ts";
import { TunnelNetwork } from "../io/http/tunnel.ts";
import { silentLogger } from "../io/logger.ts";
import { holderOf } from "../io/tls/certificates.ts";
import { daysLeft, fetchPeerCertificate, isOverdue } from "../io/tls/expiry.ts";
import { MutualTls } from "../io/tls/mutual-tls.ts";
import type { JournalStatus } from "../journal/journal.ts";
import { slewRatio } from "../master/state/leader-clock.ts";
import type { ServerInfo } from "../rpc/master/administration.ts";
import { version } from "../server/version.ts";
import { askMasters, askTimeoutMs } from "./core/ask-masters.ts";
import { type Commands, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";
import { explainSilence } from "./core/waiting-masters.ts";
import { checkMounts } from "./fuse/check-mounts.ts";

const workersNamedMax = 10;
const handshakesAtOnce = 64;
/** A handshake through a tunnel takes several round trips. */
const tunnelHandshakeMs = 10_000;
const clockSkewMsMax = 500;
/** Smaller timestamp offsets are harmless. */
const stampsOffMsMax = 60_000;
const freeBytesMin = 2 * GiB;
/** With more lag, a master would need seconds to take over as leader. */
const lagEntriesMax = 100_000;

export function addDoctor({ program, signal }: Commands): void {
  leaf(program, "doctor", "Check the cluster for common problems and suggest fixes", "headpond doctor", {
    details:
      "Checks the configuration, masters, clocks, disks, workers, certificates, secrets, archives, policies, loads, pods, sites, quotas, webhooks and budgets. Exits with code 1 if it finds a problem.",
  }).run(signal, async (context) => {
    const findings = await diagnose(context);
    context.output.list(findings, [
      { title: "CHECK", value: (row) => row.check },
      { title: "STATE", value: (row) => context.output.state(row.state) },
      {
        title: "",
        value: (finding) => findingText(finding) + (finding.remedy === undefined ? "" : `. ${finding.remedy}`),
      },
    ]);
    return findings.some((finding) => finding.state === "problem") ? 1 : 0;
  });
}

/** Runs all checks. */
export async function diagnose(context: Context): Promise<Finding[]> {
  return [
    { code: "node", check: "node", state: "ok", message: process.version },
    ...coded("configuration", [checkConfig(context)]),
    ...coded("fuse", await checkMounts()),
    ...coded("master", await checkFromHere(context)),
  ];
}

/** Gives the code to the findings that have none. */
function coded(code: string, findings: readonly Finding[]): Finding[] {
  return findings.map((finding) => ({ code, ...finding }));
}

function checkConfig(context: Context): Finding {
  try {
    context.loadConfig();
    return { check: "configuration", state: "ok", message: "readable, no unknown keys" };
  } catch (error) {
    return { check: "configuration", state: "problem", message: toHeadpondError(error).message };
  }
}

async function checkFromHere(context: Context): Promise<Finding[]> {
  const findings: Finding[] = [];
  try {
    const status = await askMasters(context);
    for (const master of status.masters) findings.push(...(await checkMaster(context, master, status.masters.length)));
    findings.push(...checkCluster(await context.client().facts(status, { signal: context.signal })));
    findings.push(...coded("certificates", await checkCertificates(context, status)));
    findings.push(...coded("secrets", await checkSecrets(context, status)));
  } catch (error) {
    const known = toHeadpondError(await explainSilence(context, error));
    findings.push({
      check: "master",
      state: "problem",
      message: `${context.masters().join(", ")}: ${known.message} (${known.code})`,
    });
  }
  return findings;
}

/** Checks the certificates that masters and workers present to this machine. */
async function checkCertificates(context: Context, status: ClusterStatus): Promise<Finding[]> {
  const fetchCertificate = certificateFetcher(context);
  if (fetchCertificate === undefined) return [];
  const { clock, signal } = context;
  const check = "certificates";
  const slots = new Slots({ name: "handshakes", limit: handshakesAtOnce, waitersMax: Number.POSITIVE_INFINITY });
  const nodes = [
    ...status.masters
      .filter(({ reachable }) => reachable !== false)
      .map(({ id, address }) => ({ id, address, isWorker: false })),
    ...status.workers
      .filter(({ state }) => state !== "lost")
      .map(({ id, data }) => ({ id, address: data, isWorker: true })),
  ];
  const nowMs = clock.wallMs();
  const findings: Finding[] = [];
  const unrestricted: string[] = [];
  let first = Number.POSITIVE_INFINITY;
  await Promise.all(
    nodes.map(async ({ id, address, isWorker }) => {
      try {
        const seen = await slots.run({ store: check, signal }, () => fetchCertificate(parseAddress(address)));
        if (seen === undefined) return;
        const left = daysLeft(seen, nowMs);
        first = Math.min(first, left);
        if (isWorker && holderOf(seen).limitedTo !== "worker") unrestricted.push(id);
        const message = `the certificate of ${id} expires in ${left} days: renew it, the new one is taken without a restart`;
        if (isOverdue(seen, nowMs)) findings.push({ check, state: "warning", message });
      } catch (error) {
        findings.push({ check, state: "problem", message: `${id}: ${toHeadpondError(error).message}` });
      }
    }),
  );
  // Through a tunnel, a cluster without TLS is no surprise.
  if (findings.length === 0 && (Number.isFinite(first) || context.tls() !== undefined)) {
    const message = Number.isFinite(first) ? `the first expires in ${first} days` : "no node presents one: TLS is off";
    findings.push({ check, state: Number.isFinite(first) ? "ok" : "warning", message });
  }
  return [...findings, ...unrestrictedWorkers(unrestricted.toSorted())];
}

/** Undefined if this command uses neither TLS nor a tunnel. */
function certificateFetcher(
  context: Context,
): ((address: Address) => Promise<X509Certificate | undefined>) | undefined {
  const { clock } = context;
  const url = context.via();
  const tls = context.tls();
  const clusterTls = tls && new MutualTls({ ...tls, clock });
  if (url === undefined) {
    return clusterTls && ((address) => fetchPeerCertificate(clusterTls, address, askTimeoutMs));
  }
  const given = context.token();
  const token = async () => (typeof given === "function" ? await given() : given)?.trim();
  const tunnel = new TunnelNetwork({ url, token, tls: clusterTls, clock, logger: silentLogger });
  return async (address) => {
    const socket = await tunnel.open(address, AbortSignal.timeout(tunnelHandshakeMs));
    const certificate = (socket as Partial<TLSSocket>).getPeerX509Certificate?.();
    socket.destroy();
    return certificate;
  };
}

function unrestrictedWorkers(ids: readonly string[]): Finding[] {
  if (ids.length === 0) return [];
  const named =
    ids.slice(0, workersNamedMax).join(", ") +
    (ids.length > workersNamedMax ? ` and ${ids.length - workersNamedMax} more` : "");
  const message = `${named}: the certificate grants full access, like a master's: replace it with \`headpond certs issue --role worker\` or a new invitation`;
  return [{ check: "worker certificates", state: "warning", message }];
}

/** Checks that mount secrets are encrypted, and that all masters can decrypt them. */
async function checkSecrets(context: Context, { masters }: ClusterStatus): Promise<Finding[]> {
  const check = "secrets";
  const reports = await Promise.all(
    masters
      .filter(({ reachable }) => reachable !== false)
      .map(async ({ id, address, role }) => {
        const client = context.connect({ masters: [address], follow: false, timeoutMs: askTimeoutMs });
        const report = await client.membership
          .secretKeys({ step: "report" }, { signal: context.signal })
          .catch(() => undefined);
        await client.close();
        return { id, isLeader: role === "leader", report };
      }),
  );
  const leader = reports.find(({ isLeader }) => isLeader)?.report;
  if (leader === undefined) return [];
  const [key] = leader.ids;
  const without = reports.filter(({ report }) => key !== undefined && report !== undefined && report.ids[0] !== key);
  if (without.length > 0) {
    const names = without.map(({ id }) => id).join(", ");
    const message = `${names} cannot decrypt secrets encrypted with the leader's key ${key}: run \`headpond secrets share\``;
    return [{ check, state: "problem", message }];
  }
  if (leader.plain > 0) {
    const remedy = `run ${backticked`headpond secrets ${key === undefined ? "rotate" : "seal"}`}`;
    return [
      {
        check,
        state: "warning",
        message: `the secrets of ${leader.plain} mounts are unencrypted in the journal: ${remedy}`,
      },
    ];
  }
  return key === undefined ? [] : [{ check, state: "ok", message: `encrypted with key ${key}` }];
}

/** Checks one of `count` masters by querying it directly. */
async function checkMaster(context: Context, master: MasterStatus, count: number): Promise<Finding[]> {
  const { signal, clock } = context;
  const name = count === 1 ? "master" : `master ${master.id}`;
  // The cluster's checks report it.
  if (master.reachable === false) return [];
  const client =
    count === 1
      ? context.client()
      : context.connect({ masters: [master.address], follow: false, timeoutMs: askTimeoutMs });
  try {
    const beganMs = clock.monotonicMs();
    const server = await client.serverInfo({ signal });
    const roundTripMs = clock.monotonicMs() - beganMs;
    const journal = await client.journalStatus({ signal });
    const skewMs = Math.round(server.wallMs + roundTripMs / 2 - clock.wallMs());
    return [
      ...(master.notReady === undefined
        ? [{ check: name, state: "ok" as const, message: `answers in ${roundTripMs.toFixed(1)} ms` }]
        : []),
      server.version === version
        ? { check: `${name}: version`, state: "ok", message: version }
        : { check: `${name}: version`, state: "warning", message: `${server.version}, this program ${version}` },
      ...coded("clock", [checkClock(name, skewMs), ...(master.role === "leader" ? checkStamps(server) : [])]),
      server.freeBytes >= freeBytesMin
        ? { check: `${name}: disk`, state: "ok", message: `${formatBytes(server.freeBytes)} free` }
        : {
            check: `${name}: disk`,
            state: "problem",
            message: `only ${formatBytes(server.freeBytes)} free in ${server.directory}: make room, or the journal stops`,
          },
      ...checkElection(name, journal.election),
      ...(master.lagEntries <= lagEntriesMax
        ? []
        : [
            {
              check: `${name}: lag`,
              state: "warning" as const,
              message: `${master.lagEntries} entries behind: is its disk or network slower than the others'?`,
            },
          ]),
    ];
  } catch (error) {
    if (count === 1) throw error;
    return [{ check: name, state: "problem", message: `${master.address}: ${toHeadpondError(error).message}` }];
  } finally {
    if (count > 1) await client.close();
  }
}

/** `skewMs`: how far the master's clock is ahead of that of this machine. */
function checkClock(name: string, skewMs: number): Finding {
  const check = `${name}: clock`;
  if (Math.abs(skewMs) <= clockSkewMsMax) return { check, state: "ok", message: `${Math.abs(skewMs)} ms apart` };
  const off = `${formatDuration(Math.abs(skewMs))} ${skewMs > 0 ? "ahead" : "behind"}`;
  return { check, state: "warning", message: `${off} of this machine's: run a time service on both machines` };
}

/** Cluster time never runs backwards, so a clock that was once ahead leaves it ahead long after being corrected. */
export function checkStamps({ clusterMs, wallMs }: ServerInfo): Finding[] {
  if (clusterMs === undefined) return [];
  const check = "cluster time";
  const offMs = clusterMs - wallMs;
  const off = formatDuration(Math.abs(offMs));
  if (Math.abs(offMs) <= stampsOffMsMax) return [{ check, state: "ok", message: `${off} off the leader's clock` }];
  const message =
    offMs > 0
      ? `${off} ahead of the leader's clock: new entries are stamped so, and less and less until ${dayOf(wallMs + offMs / slewRatio)}. ` +
        "A master's clock was ahead once, or the leader's is behind: run a time service on all masters. TTLs, sessions and retries are not cut short"
      : `${off} behind the leader's clock: new entries are stamped so. Either that clock is wrong, or the cluster stood still and request ids of ` +
        "the last 10 minutes are still kept: run a time service on all masters, the rest follows";
  return [{ check, state: "warning", message }];
}

function dayOf(timeMs: number): string {
  return new Date(timeMs).toISOString().slice(0, 10);
}

/** Checks the ZooKeeper election, if the master uses one. */
function checkElection(name: string, election: JournalStatus["election"]): Finding[] {
  if (election === undefined) return [];
  const check = `${name}: election`;
  const { connected, candidates, problem } = election;
  if (problem !== undefined) return [{ check, state: "problem", message: problem }];
  if (!connected) {
    const message =
      "ZooKeeper does not answer: the current leader continues, but no other master can take over: check journal.zookeeper.servers";
    return [{ check, state: "problem", message }];
  }
  if (candidates > 1) return [{ check, state: "ok", message: `${candidates} masters take part` }];
  return [{ check, state: "warning", message: "no other master takes part: start a second master" }];
}
