/** The fleet of the quickstart: a master and its workers as processes of their own, and the command line against them. */

import { spawn } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { JobStatus } from "../../base/jobs.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import { freePorts, headpondBin, type StartedRole, startConfiguredRole } from "../processes/role-process.ts";

export const workerCount = 3;

type Role = StartedRole & { readonly name: string };

export type Fleet = {
  readonly directory: string;
  /** `host:port` of the master. */
  readonly masters: string;
  readonly statusPage: string;
  readonly workers: readonly { readonly name: string; readonly hf: string; readonly files: string }[];
  /** Runs one command of the CLI with the terminal as its own, after showing it. */
  readonly headpond: (...args: readonly string[]) => Promise<void>;
  /** The load that was made last. */
  readonly lastJob: () => Promise<JobStatus>;
};

/** `hub`: the source of models that are not mounted. */
export async function withFleet(
  { hub }: { readonly hub: string | undefined },
  use: (fleet: Fleet) => Promise<void>,
): Promise<void> {
  const directory = await mkdtemp(join(tmpdir(), "headpond-quickstart-"));
  const roles: Role[] = [];
  let failed = true;
  try {
    step(`Start a master and ${workerCount} workers as separate processes in ${directory}`);
    await startRoles(directory, hub, roles);
    const [master, ...workers] = roles as [Role, ...Role[]];
    const masters = master.ready.masters?.[0] ?? "";
    const environment = { ...process.env, HEADPOND_HUB_ENDPOINT: hub ?? "off" };
    await use({
      directory,
      masters,
      statusPage: master.ready.endpoints["http"] ?? "",
      workers: workers.map(({ name, ready: { endpoints } }) => {
        return { name, hf: endpoints["hf"] ?? "", files: endpoints["files"] ?? "" };
      }),
      headpond: (...args) => show(args, masters, environment),
      lastJob: () => lastJob(masters),
    });
    failed = false;
  } finally {
    await Promise.all(roles.map(({ process: running }) => running.stop()));
    if (failed) say(`The logs are in ${directory}`);
    else await rm(directory, { recursive: true, force: true });
  }
}

/** Shows what a load has cost and the next steps. With `keep` it then waits for Ctrl-C. */
export async function showResult(
  { masters, statusPage, workers, lastJob }: Fleet,
  {
    verified,
    beganMs,
    keep,
    next,
  }: {
    readonly verified: string;
    /** By `performance.now()`. */
    readonly beganMs: number;
    readonly keep: boolean;
    /** Commands to try, in a terminal of their own. */
    readonly next: readonly string[];
  },
): Promise<void> {
  const job = await lastJob();
  const loadMs = Math.max(1, (job.finishedMs ?? job.createdMs) - (job.startedMs ?? job.createdMs));
  step("Done");
  say(
    `  origin / unique bytes  ${job.originAmplification.toFixed(2)}  (${formatBytes(job.originBytes)} read from the under store for ${workerCount} workers)`,
  );
  say(
    `  efficiency             ${job.efficiency.toFixed(2)} of the assumed link bandwidth (all workers share this machine)`,
  );
  say(`  load                   ${formatDuration(loadMs)}, ${formatBytes(job.bytesDone / (loadMs / 1000))}/s in total`);
  say(`  verified               ${verified}`);
  say(`  total time             ${formatDuration(performance.now() - beganMs)}`);
  say("");
  say(`  master    rpc ${masters}   console ${statusPage}`);
  for (const { name, hf, files } of workers) say(`  ${name}  HF_ENDPOINT=${hf}   files ${files}`);
  if (keep) {
    say("\nEverything is still running; Ctrl-C stops it. Try next, in another terminal:");
    say(`  export HEADPOND_MASTERS=${masters}`);
    for (const command of next) say(`  ${command}`);
    await untilInterrupted();
  } else {
    say("\nTry next:  npm run quickstart -- --keep           (leaves it running)");
    say("           npm run quickstart -- --model DIR      (your own model)");
    say("           npm run quickstart -- --hub org/name   (another Hub model, downloaded once for all workers)");
  }
}

async function startRoles(directory: string, hub: string | undefined, roles: Role[]): Promise<void> {
  const ports = await freePorts(2 + workerCount * 4);
  const port = (): number => ports.pop() as number;
  const rpc = port();
  const http = port();
  const environment = hub === undefined ? process.env : { ...process.env, HEADPOND_HUB_ENDPOINT: hub };
  const start = async (name: string, role: "master" | "worker", config: object): Promise<void> => {
    roles.push({ name, ...(await startConfiguredRole(name, role, directory, config, { environment })) });
  };
  await start("master", "master", {
    cluster: { name: "quickstart" },
    master: { dir: join(directory, "master"), rpc: `127.0.0.1:${rpc}`, http: `127.0.0.1:${http}` },
  });
  for (let i = 1; i <= workerCount; i++) {
    await start(`worker-${i}`, "worker", {
      worker: {
        id: `worker-${i}`,
        masters: [`127.0.0.1:${rpc}`],
        place: `local/local/local/host-${i}`,
        advertise: "127.0.0.1",
        dirs: [{ path: join(directory, `worker-${i}`), capacity: "100GiB" }],
        data: `127.0.0.1:${port()}`,
        http: `127.0.0.1:${port()}`,
      },
      gateways: { hf: `127.0.0.1:${port()}`, files: `127.0.0.1:${port()}` },
    });
  }
}

async function show(args: readonly string[], masters: string, environment: NodeJS.ProcessEnv): Promise<void> {
  say(`  $ headpond ${args.join(" ")}`);
  const child = spawn(process.execPath, [headpondBin, ...args, "--masters", masters], {
    stdio: "inherit",
    env: environment,
  });
  const code = await new Promise<number | null>((done) => child.once("exit", done));
  if (code !== 0) throw new Error(`headpond ${args[0]} ended with ${code}`);
}

async function lastJob(masters: string): Promise<JobStatus> {
  const child = spawn(process.execPath, [headpondBin, "jobs", "ls", "--json", "--masters", masters], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  let text = "";
  for await (const chunk of child.stdout) text += String(chunk);
  const [job] = JSON.parse(text) as JobStatus[];
  if (job === undefined) throw new Error("the master has no job");
  return job;
}

async function untilInterrupted(): Promise<void> {
  await new Promise((done) => {
    process.once("SIGINT", done);
    process.once("SIGTERM", done);
  });
}

export function step(text: string): void {
  say(`\n== ${text}`);
}

export function say(text: string): void {
  process.stdout.write(`${text}\n`);
}
