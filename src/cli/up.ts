/**
 * `up`: runs all roles in one process on loopback, for trials and development. It starts one master with a local
 * journal or, with `--masters`, several with Raft: the first bootstraps the cluster and the others join. Later starts
 * reuse the existing data.
 */

import { randomBytes } from "node:crypto";
import { mkdir } from "node:fs/promises";
import { homedir } from "node:os";
import { join, resolve } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { formatAddress } from "../base/address.ts";
import { type Config, environmentName, type SettingKey } from "../base/config.ts";
import { type ConfigInput, type LoadedConfig, loadConfig } from "../base/config-loader.ts";
import { defaultStoreDirectory, isDefaultStore } from "../base/default-store.ts";
import { errnoOf, HeadpondError, ignoring, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import { isWithin, parsePath } from "../base/path.ts";
import { backticked } from "../base/shell.ts";
import { type ConnectOptions, connect, type HeadpondClient } from "../client/connect.ts";
import type { Disk } from "../io/disk/disk.ts";
import type { Network } from "../io/network.ts";
import { readMeta } from "../journal/directory.ts";
import { readIdentity } from "../journal/raft/identity.ts";
import type { JoinOptions } from "../server/joining.ts";
import { journalDirectory } from "../server/master-directory.ts";
import type { Runtime, Served } from "../server/serve.ts";
import { storedForRole } from "../server/stored-tls.ts";
import { type Commands, leaf } from "./core/command.ts";
import { configInput, loadRoleConfig } from "./core/role-config.ts";
import { parsePairs } from "./fs/change.ts";
import { parseCount } from "./fs/list.ts";
import { announce, loadMaster, loadWorker, startError, whenStopped } from "./roles.ts";

const portBaseDefault = 7070;
/** Each master takes three consecutive ports from the base: RPC, HTTP and journal. */
const portsPerMaster = 3;
const mastersMax = 3;
/** Port offsets of worker i from base + 10 + 10 i, matching the default settings from 7080 on. */
const workerPorts = { data: 0, http: 1, s3: 2, hf: 3, files: 4 };
const workersMax = 16;

type UpOptions = {
  readonly directory: string;
  /** Default: the number in the directory, or one. */
  readonly masters: number | undefined;
  readonly workers: number;
  readonly portBase: number;
  /** Default: from the environment, or the public Hub. */
  readonly hub: string | undefined;
  readonly mounts: Readonly<Record<string, string>>;
  /** The configuration file, the environment and `--set`. They may not contradict what `up` sets itself. */
  readonly input: ConfigInput;
};

export function addUp({ program, signal }: Commands): void {
  leaf(
    program,
    "up",
    "Run a local cluster in one process",
    "headpond up --mount /models=file:///srv/models --workers 2",
    {
      isCluster: true,
      details:
        "Starts masters and workers on loopback, for trials and development. Later starts reuse the data in --dir. That directory also stores /models and /artifacts, until you mount another store at those paths.",
    },
  )
    .option("--dir <directory>", "Data directory (default: ~/.local/share/headpond)")
    .option("--mount <path=uri...>", "Mount an under store at startup")
    .option("--masters <n>", "Number of masters, up to 3; several use Raft (default: as in --dir, or 1)")
    .option("--workers <n>", "Number of workers, up to 16", "1")
    .option("--port-base <port>", "First port of the range to listen on", String(portBaseDefault))
    .option("--hub <url>", "Hub to fetch unmounted models from, or off (default: huggingface.co)")
    .serve(signal, async (context, flags) => {
      const options: UpOptions = {
        directory: resolve(String(flags["dir"] ?? join(homedir(), ".local/share/headpond"))),
        masters: flags["masters"] === undefined ? undefined : parseCount(String(flags["masters"]), "--masters"),
        workers: parseCount(String(flags["workers"]), "--workers"),
        portBase: parseCount(String(flags["portBase"]), "--port-base"),
        hub: flags["hub"] === undefined ? undefined : String(flags["hub"]),
        mounts: parsePairs((flags["mount"] as readonly string[] | undefined) ?? [], "/models=file:///srv/models"),
        input: configInput(context),
      };
      if (options.workers > workersMax) {
        throw new HeadpondError("invalid", `--workers ${options.workers}: at most ${workersMax} in one process`);
      }
      if (options.masters !== undefined && (options.masters < 1 || options.masters > mastersMax)) {
        throw new HeadpondError("invalid", `--masters ${options.masters}: from 1 to ${mastersMax} in one process`);
      }
      let isStarting = true;
      const served = await serveAll(options, () => isStarting, signal).catch((error: unknown) => {
        if (!(error instanceof Error) || errnoOf(error) !== "EADDRINUSE") throw startError(error);
        const remedy = "stop the process that listens there, or choose other ports with --port-base";
        throw new HeadpondError("unavailable", `cannot start: ${error.message}: ${remedy}`, { cause: error });
      });
      try {
        const warnings = await mountAll(
          { masters: served.masters, token: served.nodeToken, network: served.network },
          options,
        );
        isStarting = false;
        announce(context, { ...served, warnings: [...(served.warnings ?? []), ...warnings] }, { http: "console" });
        await whenStopped(signal);
      } finally {
        await served.close();
      }
    });
}

async function serveAll(
  options: UpOptions,
  isStarting: () => boolean,
  signal: AbortSignal,
): Promise<Served & { readonly network: Network; readonly nodeToken: string }> {
  const { directory } = options;
  const { makeRuntime, serveMaster } = await loadMaster();
  const { serveWorker } = await loadWorker();
  const { withTls } = await import("../server/with-tls.ts");
  const masters: Served[] = [];
  const workers: Served[] = [];
  const close = async (): Promise<void> => {
    for (const served of workers.toReversed()) await served.close();
    // Close them together, or the last one would wait for a successor.
    await Promise.all(masters.map((served) => served.close()));
  };
  // All nodes share one runtime. The first master's directory remembers its TLS settings.
  const shared = sharedConfig(options);
  const configured = makeRuntime(shared);
  // Authenticates this process's nodes to its masters.
  const { nodeToken = randomBytes(32).toString("base64url") } = configured;
  const runtime: Runtime = { ...configured, nodeToken };
  const plans = await masterPlans(options, runtime.disk, signal);
  const workerConfigs = Array.from({ length: options.workers }, (_, index) => workerConfig(options, index, plans));
  try {
    for (const { config, join: joins } of plans) {
      masters.push(
        await serveMaster(config, runtime, { join: joins, handsOver: false, expectsEmpty: true, isStarting }),
      );
    }
    for (const config of workerConfigs) workers.push(await serveWorker(config, runtime));
  } catch (error) {
    await close();
    throw error;
  }
  const served = {
    masters: masters.flatMap((master) => master.masters),
    endpoints: { ...workers[0]?.endpoints, ...masters[0]?.endpoints },
    workers: workers.flatMap((worker) => worker.workers),
    directory,
    close,
  };
  return { ...(await withTls(served, shared, "master", runtime)), network: runtime.network, nodeToken };
}

function workerConfig(options: UpOptions, index: number, masters: readonly MasterPlan[]): Config {
  const at = (port: number): string => `127.0.0.1:${options.portBase + 10 + index * 10 + port}`;
  return configOf(options, {
    "worker.id": `worker-${index + 1}`,
    "worker.masters": masters.map(({ config }) => formatAddress(config["master.rpc"])),
    "worker.place": `local/local/local/worker-${index + 1}`,
    "worker.advertise": "127.0.0.1",
    "worker.dirs": [{ path: join(options.directory, `worker-${index + 1}`) }],
    "worker.data": at(workerPorts.data),
    "worker.http": at(workerPorts.http),
    "gateways.s3": at(workerPorts.s3),
    "gateways.hf": at(workerPorts.hf),
    "gateways.files": at(workerPorts.files),
  });
}

type MasterPlan = { readonly config: Config; readonly join: JoinOptions | undefined };

/** Plans the masters from the directory and the options. Throws `invalid` if they conflict. */
async function masterPlans(options: UpOptions, disk: Disk, signal: AbortSignal): Promise<readonly MasterPlan[]> {
  const { directory, portBase } = options;
  const at = (index: number): string => join(directory, index === 0 ? "master" : `master-${index + 1}`);
  const present: boolean[] = [];
  for (let index = 0; index < mastersMax; index++) present.push(await isMasterThere(disk, at(index)));
  const count = options.masters ?? Math.max(1, present.lastIndexOf(true) + 1);
  if (present.lastIndexOf(true) >= count) {
    throw new HeadpondError(
      "invalid",
      `--masters ${count}: ${directory} has ${present.lastIndexOf(true) + 1}; remove one first: \`headpond cluster remove\`, then its directory`,
    );
  }
  const isRaft = present[0] === true ? (await readIdentity(disk, journalDirectory(at(0)))) !== undefined : count > 1;
  if (!isRaft && count > 1) {
    throw new HeadpondError(
      "invalid",
      `${at(0)} belongs to a single master: ${backticked`headpond journal migrate --dir ${at(0)} --to raft --listen 127.0.0.1:${portBase + 2}`} makes it the first of several`,
    );
  }
  const portOf = (index: number): number => portBase + index * portsPerMaster;
  const journalOf = (index: number): string => `127.0.0.1:${portOf(index) + 2}`;
  const journals = Object.fromEntries(Array.from({ length: count }, (_, index) => [`m${index + 1}`, journalOf(index)]));
  return Array.from({ length: count }, (_, index) => {
    const port = portOf(index);
    const id = `m${index + 1}`;
    const journal = journalOf(index);
    // The first master bootstraps alone. On later starts all addresses may have changed with --port-base.
    const members = present[index] === true ? journals : index === 0 ? { [id]: journal } : {};
    const config = configOf(options, {
      "master.dir": at(index),
      "master.id": id,
      "master.rpc": `127.0.0.1:${port}`,
      "master.http": `127.0.0.1:${port + 1}`,
      ...(isRaft ? { "journal.type": "raft", "journal.raft.listen": journal } : {}),
      ...(isRaft ? { "journal.raft.members": members } : {}),
    });
    // Join at every start, which resumes an interrupted join.
    const seeds = [`127.0.0.1:${portBase}`];
    return { config, join: index === 0 ? undefined : { seeds, replace: undefined, learner: false, signal } };
  });
}

async function isMasterThere(disk: Disk, directory: string): Promise<boolean> {
  try {
    await readMeta(disk, journalDirectory(directory));
    return true;
  } catch (error) {
    if (isHeadpondError(error, "not-found")) return false;
    throw error;
  }
}

/** The settings that are the same for all nodes. The log is quiet unless a level is set. */
function sharedConfig({ input, directory }: UpOptions): Config {
  const flags = { ...input.flags, "master.dir": join(directory, "master") };
  const { config, sources } = loadRoleConfig({ ...input, flags }, "master");
  return sources["log.level"] === "default" ? { ...config, "log.level": "warn" } : config;
}

/** Throws `invalid` if the configuration has another value for a setting that `up` controls. */
function configOf({ input, directory, hub }: UpOptions, node: Partial<Record<SettingKey, unknown>>): Config {
  // Masters resolve model names and workers mirror the Hub, so both need it.
  const own = hub === undefined ? node : { ...node, "hub.endpoint": hub };
  const load = (flags: ConfigInput["flags"]): LoadedConfig =>
    loadConfig({
      ...input,
      flags: { ...input.flags, ...flags },
      stored: (config) => storedForRole({ ...config, "master.dir": join(directory, "master") }, "master"),
    });
  const given = load({});
  // `headpond run` needs it, and is the first command that a new user tries.
  const exported = given.sources["worker.files"] === "default" ? { "worker.files": "ready" } : {};
  const { config } = load({ ...exported, ...own });
  for (const key of Object.keys(own) as SettingKey[]) {
    const source = given.sources[key];
    // Commands read `worker.masters` to find this cluster, and `--hub` overrides `hub.endpoint` as any option does.
    const isHonoured =
      key === "worker.masters" || key === "hub.endpoint" || isDeepStrictEqual(given.config[key], config[key]);
    if (source === "default" || (source !== "flag" && isHonoured)) continue;
    const what =
      source === "flag"
        ? `--set ${key}`
        : source === "environment"
          ? environmentName(key)
          : `${key} in the configuration file`;
    throw new HeadpondError(
      "invalid",
      `${what}: \`headpond up\` decides this itself, by its own options; \`headpond master\` and \`headpond worker\` take every setting` +
        (source === "file" ? ". To ignore the file, pass --config /dev/null" : ""),
    );
  }
  return config;
}

/** Returns the warnings of new mounts. */
async function mountAll(connection: ConnectOptions, options: UpOptions): Promise<string[]> {
  const warnings: string[] = [];
  const client = connect(connection);
  try {
    const own = (await client.mounts()).filter((mount) => !isDefaultStore(mount));
    const present = new Map(own.map((mount) => [mount.path as string, mount.uri]));
    for (const [word, uri] of Object.entries(options.mounts)) {
      const path = parsePath(word);
      if (!present.has(path)) {
        const { warning } = await client.mount(path, uri);
        if (warning !== undefined) warnings.push(warning);
      } else if (present.get(path) !== uri.replace(/\/$/, "") && present.get(path) !== uri) {
        throw new HeadpondError("already-exists", `${path} shows ${present.get(path)}, not ${uri}: unmount it first`);
      }
    }
    const config = sharedConfig(options);
    for (const path of [config["gateways.hubRoot"], config["artifacts.path"]]) {
      // The cluster is useful without them.
      await mountDefaultStore(client, options.directory, path).catch((error: unknown) => {
        warnings.push(`${path} has no store: ${toHeadpondError(error).message}`);
      });
    }
    return warnings;
  } finally {
    await client.close();
  }
}

/** Gives `publish` or compile caches a store, unless the path is already in use. */
async function mountDefaultStore(client: HeadpondClient, dataDirectory: string, word: string): Promise<void> {
  const path = parsePath(word);
  if ((await client.mounts()).some((mount) => isWithin(path, mount.path))) return;
  if ((await client.stat(path).catch(ignoring("not-found"))) !== undefined) return;
  const directory = defaultStoreDirectory(dataDirectory, path);
  await mkdir(directory, { recursive: true, mode: 0o700 });
  // Another client may have taken the path meanwhile.
  await client.mount(path, `file://${directory.replaceAll("%", "%25")}`).catch(ignoring("already-exists", "not-empty"));
}
