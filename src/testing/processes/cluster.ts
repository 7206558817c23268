/**
 * A real cluster of processes for end-to-end tests: one master or several, and workers, on loopback in a temporary directory, the command
 * line against it, and a clean end whatever happens.
 */

import { spawn } from "node:child_process";
import { createHash, randomUUID } from "node:crypto";
import { mkdir, mkdtempDisposable, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { ClusterId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { formatMaster } from "../../server/master-directory.ts";
import { type ClusterSecurity, makeClusterSecurity } from "./cluster-security.ts";
import { MasterGroup, type MasterGroupOptions } from "./master-group.ts";
import { ProcessCluster } from "./process-cluster.ts";
import { untilRegistered } from "./registration.ts";
import { freePorts, headpondBin, type StartedRole, type StartOptions } from "./role-process.ts";

/** Each master writes two segments full of zeros before it begins: those of production are 64 MiB. */
const testSegmentBytes = 16 * MiB;

export type CliResult = {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
  readonly bytes: Buffer;
};

export type TestCluster = {
  readonly directory: string;
  readonly master: StartedRole;
  readonly masterAddress: string;
  readonly workers: readonly StartedRole[];
  /** Set if the cluster was started with `secure`. */
  readonly security: ClusterSecurity | undefined;
  /** Runs `headpond ARGS --masters ...`. */
  readonly run: (...args: readonly string[]) => Promise<CliResult>;
  /** As `run` with `--json`; the parsed document. */
  readonly json: <T = unknown>(...args: readonly string[]) => Promise<T>;
  /** Kills and starts a role again, with the files and ports that it had. Does not wait for workers to register. */
  restartMaster(signal?: NodeJS.Signals): Promise<void>;
  restartWorker(index: number, signal?: NodeJS.Signals): Promise<void>;
  /** Starts a further worker, and waits until it has registered. */
  addWorker(): Promise<void>;
};

/** Options that differ from the defaults of other tests. */
export type ClusterOptions = {
  /** Settings of the section `master`, beside or instead of those that every test cluster has. */
  readonly master?: Readonly<Record<string, unknown>>;
  readonly worker?: (index: number, directory: string) => Readonly<Record<string, unknown>>;
  /** The master's RPC port, for a test that puts a proxy before it. */
  readonly masterPort?: number;
  /** Runs with TLS, worker certificates and access control, as the chart does. `run` acts as an administrator. */
  readonly secure?: boolean;
  /** Each worker also runs the S3 gateway. */
  readonly s3?: boolean;
  /** Extra environment of all roles, read whenever one starts. */
  readonly environment?: Readonly<Record<string, string>>;
  /** Returns a wrapper of each role's command, such as that of an earlier release. */
  readonly prefix?: () => readonly string[];
  /** Runs the cluster's commands. Default: each in a process of its own. */
  readonly runCli?: typeof runCli;
};

/** Calls `use` when all workers have registered. */
export async function withCluster<T>(
  workerCount: number,
  use: (cluster: TestCluster) => Promise<T>,
  options: ClusterOptions = {},
): Promise<T> {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-test-"));
  const directory = temporary.path;
  await using processes = new ProcessCluster(directory);
  const security = options.secure === true ? await makeClusterSecurity(directory) : undefined;
  const launch = () => ({ environment: { ...process.env, ...options.environment }, prefix: options.prefix?.() ?? [] });
  const rpc = options.masterPort === undefined ? {} : { rpc: `127.0.0.1:${options.masterPort}` };
  const startMaster = (): Promise<StartedRole> =>
    processes.startMaster({
      settings: { ...rpc, workerTimeout: "2s", ...options.master },
      sections: { ...security?.master, cluster: { name: "test" } },
      ...launch(),
    });
  const { workers, startWorker, restartWorker } = workersOf(processes, directory, options, security, launch);
  if (options.master?.["dir"] === undefined && options.prefix === undefined)
    await formatSmall(join(directory, "master"));
  let master = await startMaster();
  const [masterAddress = ""] = processes.masters;
  while (workers.length < workerCount) await startWorker();
  await untilRegistered([master], workers);
  const run = (...args: readonly string[]): Promise<CliResult> =>
    (options.runCli ?? runCli)([...args, "--masters", masterAddress], directory, undefined, security?.environment);
  return await use({
    directory,
    get master() {
      return master;
    },
    masterAddress,
    workers,
    security,
    run,
    json: jsonOf(run),
    restartMaster: async (signal = "SIGKILL") => {
      await master.process.stop(signal);
      master = await startMaster();
    },
    addWorker: async () => {
      await startWorker();
      await untilRegistered([master], workers);
    },
    restartWorker,
  });
}

/** The workers `w0`, `w1` and so on, each with its gateways. Their settings are read whenever one starts. */
function workersOf(
  processes: ProcessCluster,
  directory: string,
  options: Pick<MastersOptions, "worker" | "s3">,
  security?: ClusterSecurity,
  launch?: () => StartOptions,
) {
  const workers: StartedRole[] = [];
  const ports: number[][] = [];
  const startWorker = async (index = workers.length): Promise<StartedRole> => {
    ports[index] ??= await freePorts(3);
    const [hf, files, s3] = ports[index].map((port) => `127.0.0.1:${port}`);
    workers[index] = await processes.startWorker(`w${index}`, {
      name: `worker-${index}`,
      settings: { place: `local/local/local/host-${index}`, ...options.worker?.(index, directory) },
      sections: { ...security?.worker, gateways: { hf, files, ...(options.s3 === true && { s3 }) } },
      ...launch?.(),
    });
    return workers[index];
  };
  const restartWorker = async (index: number, signal: NodeJS.Signals = "SIGKILL"): Promise<void> => {
    await workers[index]?.process.stop(signal);
    await startWorker(index);
  };
  return { workers, startWorker, restartWorker };
}

/** Formats as a master does at its first start, but with smaller segments. */
async function formatSmall(directory: string): Promise<void> {
  await mkdir(directory, { mode: 0o700 });
  await formatMaster({
    disk: new NodeDisk({ isPrivate: true }),
    clock: new NodeClock(),
    directory,
    journal: { type: "local", clusterId: randomUUID() as string as ClusterId },
    segmentBytes: testSegmentBytes,
  });
}

export type TestMasters = Pick<TestCluster, "directory" | "workers" | "run" | "json"> & {
  readonly masters: MasterGroup;
  /** Like `run`, for a command that must succeed. Returns its stdout. */
  ok(...args: readonly string[]): Promise<string>;
  /** Starts one more worker, which knows all masters. */
  startWorker(): Promise<StartedRole>;
  /** Kills a worker and starts it again, with the same directory and ports. */
  readonly restartWorker: (index: number) => Promise<void>;
};

export type MastersOptions = Omit<MasterGroupOptions, "directory"> & {
  readonly workers?: number;
  readonly worker?: ClusterOptions["worker"];
  readonly runCli?: typeof runCli;
  readonly s3?: boolean;
};

/** As `withCluster`, with `count` masters that replicate their journal by Raft. One leads when `use` is called. */
export async function withMasters<T>(
  count: number,
  use: (cluster: TestMasters) => Promise<T>,
  options: MastersOptions = {},
): Promise<T> {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-masters-"));
  const directory = temporary.path;
  const masters = new MasterGroup({ segmentBytes: testSegmentBytes, ...options, directory });
  await using _masters = { [Symbol.asyncDispose]: () => masters.close() };
  await masters.found(count);
  await using processes = new ProcessCluster(directory, () => masters.addresses);
  const { workers, startWorker, restartWorker } = workersOf(processes, directory, options);
  while (workers.length < (options.workers ?? 0)) await startWorker();
  await untilRegistered(
    masters.nodes.flatMap(({ role }) => role ?? []),
    workers,
  );
  const run = (...args: readonly string[]): Promise<CliResult> =>
    (options.runCli ?? runCli)([...args, "--masters", masters.addresses.join(",")], directory);
  const ok = async (...args: readonly string[]): Promise<string> => {
    const { code, stdout, stderr } = await run(...args);
    if (code !== 0) throw new Error(`headpond ${args.join(" ")} ended with ${code}: ${stdout}${stderr}`);
    return stdout;
  };
  return await use({ directory, masters, workers, startWorker, restartWorker, run, ok, json: jsonOf(run) });
}

function jsonOf(run: TestCluster["run"]): TestCluster["json"] {
  return async <Document>(...args: readonly string[]) => {
    const { stdout, stderr, code } = await run(...args, "--json");
    if (stdout === "") throw new Error(`headpond ${args.join(" ")} ended with ${code} and no JSON: ${stderr}`);
    return JSON.parse(stdout) as Document;
  };
}

/** Runs the command line as a user would; never rejects for an exit code. */
export async function runCli(
  args: readonly string[],
  directory: string,
  input?: Uint8Array,
  environment: Readonly<Record<string, string>> = {},
): Promise<CliResult> {
  const child = spawn(process.execPath, [headpondBin, ...args], {
    cwd: directory,
    stdio: ["pipe", "pipe", "pipe"],
    env: cliEnvironment(directory, environment),
  });
  child.stdin.on("error", () => {});
  child.stdin.end(input);
  const out: Buffer[] = [];
  const err: Buffer[] = [];
  child.stdout.on("data", (chunk: Buffer) => out.push(chunk));
  child.stderr.on("data", (chunk: Buffer) => err.push(chunk));
  const code = await new Promise<number>((done) => child.once("close", (status) => done(status ?? -1)));
  const bytes = Buffer.concat(out);
  return { code, bytes, stdout: bytes.toString(), stderr: Buffer.concat(err).toString() };
}

/** This process's environment, without the clusters and saved tokens of this machine's user. */
export function cliEnvironment(directory: string, variables: Readonly<Record<string, string>> = {}): NodeJS.ProcessEnv {
  return {
    ...process.env,
    NO_COLOR: "1",
    HEADPOND_MASTERS: undefined,
    HEADPOND_CLUSTERS: undefined,
    XDG_CONFIG_HOME: directory,
    ...variables,
  };
}

/** A directory that looks like a model; the files by relative path. */
export async function writeModel(
  directory: string,
  files: Readonly<Record<string, Uint8Array | string>>,
): Promise<void> {
  for (const [name, content] of Object.entries(files)) {
    await mkdir(dirname(join(directory, name)), { recursive: true });
    await writeFile(join(directory, name), content);
  }
}

export function sha256(bytes: Uint8Array | string): string {
  return createHash("sha256").update(bytes).digest("hex");
}
