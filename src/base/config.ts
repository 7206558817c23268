/**
 * Configuration: one table of settings, each with its kind, default and meaning. From it come the checks, `config show`,
 * `config docs` and the environment's names. Precedence: flag, then `HEADPOND_SECTION_KEY`, then file, then default.
 *
 * An unknown key and a value of the wrong unit are errors that name the nearest right key. Pure: the CLI reads the
 * file and the environment.
 */

import { isLoopback } from "./address.ts";
import {
  address,
  addresses,
  choice,
  directories,
  duration,
  endpointOrOff,
  integer,
  integerOrAuto,
  issuers,
  masterId,
  masters,
  members,
  names,
  optionalAddress,
  optionalChoice,
  optionalSize,
  optionalText,
  place,
  type Setting,
  secrets,
  size,
  text,
  texts,
} from "./config-kinds.ts";
import { HeadpondError } from "./errors.ts";

/** Every setting by its full key. Values in `Config` have these types. */
export const settings = {
  "cluster.name": text("headpond", "Name of the cluster, for people."),
  "cluster.id": optionalText(
    "Id of the cluster, drawn anew for each (`uuidgen`). `headpond format` takes it from here; a master whose directory is empty, or belongs to another cluster, then refuses to start.",
  ),
  "cluster.linkRate": optionalSize(
    "What one worker's network card moves in a second, for the bound of a load; 1250MB is assumed.",
  ),
  "cluster.originRate": optionalSize(
    "What an under store gives one region in a second, for the bound of a load; 1250MB is assumed.",
  ),
  "cluster.linkLocalStores": choice(
    "refused",
    ["refused", "allowed"],
    "Whether under stores may be at link-local addresses and at metadata services of clouds, which give this machine's credentials to whoever asks from it. The same on all masters and workers.",
  ),
  "master.id": masterId("m1", "Name of this master, unique in the cluster and never used again for another disk."),
  "master.dir": text("/var/lib/headpond/master", "Directory of the journal and the state."),
  "master.rpc": address("0.0.0.0:7070", "Where clients and workers reach this master."),
  "master.http": address("0.0.0.0:7071", "Status page, JSON API, health and metrics."),
  "master.advertise": optionalText(
    "Host name or address that clients, workers and other masters reach this master by; default: the host that it listens on, or that `journal.raft.members` names.",
  ),
  "master.secretsFile": optionalText(
    "File with the keys of the cluster's secrets, the same on all masters; default: `secrets.key` in `master.dir` (docs/security.md).",
  ),
  "master.inodeCache": size(
    "256MiB",
    "Memory for inodes that were made or read last, 80 to 150 bytes each; what is not in it is read from the state's file. Used as inodes come.",
  ),
  "master.workerTimeout": duration("10s", "A worker whose connection is gone for this long is lost."),
  "journal.type": choice("local", ["local", "raft", "zookeeper"], "Which journal keeps the masters' commands."),
  "journal.checkpointEvery": size("1GiB", "Bytes of log after which a checkpoint is made and the log is cut."),
  "journal.raft.listen": address("0.0.0.0:7072", "Where the other masters reach this master's journal."),
  "journal.raft.members": members(
    "The founders, as the others reach them: `{ m1: h1:7072, m2: h2:7072, m3: h3:7072 }`. Afterwards the journal knows the members, and looks here only for those that it does not find: all may have moved at once.",
  ),
  "journal.raft.electionTimeout": duration(
    "300ms",
    "T: a master that has not heard of the leader for [T, 2T), drawn at random each time, stands for election.",
  ),
  "journal.raft.heartbeat": duration("30ms", "How often the leader shows that it is there; at most a third of T."),
  "journal.raft.logKeep": size(
    "256MiB",
    "Log that is kept behind a checkpoint for masters that are a little behind; who lacks more gets the checkpoint.",
  ),
  "journal.raft.logMax": size("4GiB", "The log never grows beyond, however far behind a master is."),
  "journal.raft.snapshotRate": size("256MiB", "Bytes a second of a checkpoint that is sent to another master."),
  "journal.zookeeper.servers": addresses(
    "The servers of the ensemble that elects the leader: `[zk1:2181, zk2:2181, zk3:2181]`.",
  ),
  "journal.zookeeper.root": text("/headpond", "Node below which the masters meet: of this cluster alone."),
  "journal.zookeeper.sessionTimeout": duration(
    "1s",
    "A master that ZooKeeper has not heard for so long takes part no more. The servers may ask for more: their least is two of their ticks.",
  ),
  "journal.zookeeper.store": optionalText(
    "Where the log is, for all masters: `file:///mnt/shared/journal`, `s3://bucket/prefix` or `gs://bucket/prefix`.",
  ),
  "journal.zookeeper.storeOptions": texts(
    'Options of the store, as those of a mount: `{ endpoint: "https://s3.example" }`.',
  ),
  "journal.zookeeper.auth": choice(
    "none",
    ["none", "digest", "sasl"],
    "How masters prove to ZooKeeper who they are; its nodes are then theirs alone. sasl: DIGEST-MD5.",
  ),
  "journal.zookeeper.user": optionalText("Name for `auth`."),
  "journal.zookeeper.passwordFile": optionalText("File whose first line is the password for `auth`."),
  "journal.zookeeper.tls": choice("off", ["off", "on"], "Whether connections to ZooKeeper are encrypted."),
  "journal.zookeeper.tlsCa": optionalText(
    "File with the certificates (PEM) that the servers' are checked by; the system's, if absent.",
  ),
  "journal.zookeeper.tlsCertificate": optionalText(
    "File with this master's own certificate (PEM), for servers that ask for one.",
  ),
  "journal.zookeeper.tlsKey": optionalText("File with the key (PEM) of that certificate."),
  "journal.zookeeper.tlsServerName": optionalText(
    "Name that the servers' certificates are for, where it is not the one that they are reached by.",
  ),
  "worker.id": optionalText("Name of this worker; drawn once and kept in its first cache directory if not given."),
  "worker.masters": masters(["localhost:7070"], "RPC addresses of all masters."),
  "worker.place": place("local/local/local/localhost", "Where this worker is: cloud/region/zone/host."),
  "worker.dirs": directories(
    [{ path: "/var/lib/headpond/cache" }],
    "Cache directories, one NVMe each: path and capacity. Without a capacity a directory takes its share of what is free.",
  ),
  "worker.data": address("0.0.0.0:7080", "HTTP ranges and framed RPC."),
  "worker.http": address("0.0.0.0:7081", "Health and metrics."),
  "worker.advertise": optionalText(
    "Host name or address that others reach this worker by; default: the host of its place.",
  ),
  "worker.cards": names(
    [],
    "Host names or addresses of this machine's further network cards: blocks come and go by all of them side by side.",
  ),
  "worker.originConcurrency": integer(
    32,
    1,
    1024,
    "Blocks read from each under store at once, at most: several workers that load a file begin with few, and read more where that brings more.",
  ),
  "worker.peerConcurrency": integer(32, 1, 1024, "Blocks taken from other workers at once."),
  "worker.loads": choice(
    "claims",
    ["claims", "owners"],
    "How the blocks of a load come: by claims, which move to whoever is ahead and go round in a ring, or from the owner of each (docs/distribution.md).",
  ),
  "worker.files": choice(
    "off",
    ["off", "ready"],
    "ready: each model that is READY here is an ordinary directory, `files/org/name` in its cache directory (docs/files.md).",
  ),
  "worker.threads": integerOrAuto(
    1,
    256,
    "Threads of each kind: that receive bytes, send them, and speak TLS; the last two need Linux and the package koffi. auto: half of the processors, and with fewer than four the worker's own thread receives and speaks TLS.",
  ),
  "worker.fillBuffers": size(
    "96MiB",
    "Memory for blocks that are arriving or have just arrived: at least 4 MiB for each read whose memory is kept: 23 of them, or fewer if fewer are allowed at once.",
  ),
  "worker.writeBehind": optionalSize(
    "Memory beyond that for blocks which a reader has got and a slow disk has not: taken when it is needed, and given back. Default: a sixteenth of the machine's, at most 1 GiB.",
  ),
  "gateways.s3": optionalAddress("S3 for stock clients (docs/s3.md)."),
  "gateways.s3Keys": secrets(
    "Secret access keys by their ids: `{ AKEXAMPLE: secret }`. Without any, and on loopback only, `headpond` with the secret `headpond`.",
  ),
  "gateways.s3KeysFile": optionalText("File with more of them, one `id:secret` a line."),
  "gateways.s3Anonymous": choice("none", ["none", "read", "write"], "What S3 clients without a key may do."),
  "gateways.s3UploadRoom": size(
    "256GiB",
    "Room for parts of uploads that are not complete yet, in `uploads` of the first of `worker.dirs`.",
  ),
  "gateways.s3Root": text("/", "Directory whose directories are the buckets."),
  "gateways.s3Domain": text("localhost", "Host name below which `BUCKET.name` is a bucket; paths work in any case."),
  "gateways.hf": optionalAddress("Hugging Face Hub mirror."),
  "gateways.files": optionalAddress("Plain files over HTTP."),
  "gateways.hubRoot": text(
    "/models",
    "Directory whose org/name children are the Hub's models; the same on all masters and workers.",
  ),
  "hub.endpoint": endpointOrOff(
    "https://huggingface.co",
    "Where the Hub mirror takes repositories from that nobody has mounted; off: it serves only what is mounted.",
  ),
  "hub.tokenFile": optionalText(
    "File with the mirror's own token for the Hub, at the same path on all masters and workers. Gated models need one whose account has access.",
  ),
  "hub.allow": names(
    ["*/*", "*"],
    "Repositories that the mirror may take by itself: `acme/*`, `acme/tiny`. Upper and lower case are the same.",
  ),
  "hub.deny": names([], "Repositories that it never takes, also if `allow` names them."),
  "hub.path": text("/hub", "Directory at which the mirror mounts the Hub when it is asked first."),
  "artifacts.path": text(
    "/artifacts",
    "Directory for what engines have compiled for their models (docs/artifacts.md): below a mount that can be written to.",
  ),
  "access.requestsPerSecond": integer(
    0,
    0,
    1_000_000,
    "Requests that one caller may make in a second at each master and each worker's gateways, while access is on; five times as many at once. 0: no limit.",
  ),
  "access.tokenFile": optionalText(
    "File with a secret that all masters and workers have: by it they know each other where access is on and they have no certificates.",
  ),
  "access.issuers": issuers(
    "Who else makes tokens (JWT) that masters take where access is on: OpenID Connect for people, Kubernetes for pods (docs/security.md).",
  ),
  "audit.dir": optionalText(
    "Directory of the audit; default: `audit` in `master.dir`, and in the first of `worker.dirs` (docs/security.md).",
  ),
  "audit.size": size("64MiB", "Room for the audit of each master and worker; the oldest entries go first."),
  "tls.mode": optionalChoice(
    ["off", "accept", "require"],
    "TLS between the parts of the cluster, on all of their ports (docs/security.md). accept: plain text is spoken as well, for a rolling change. Default: require once there is a certificate, else off.",
  ),
  "tls.ca": optionalText("File with the certificates (PEM) of the authorities whose parts and clients are let in."),
  "tls.certificate": optionalText(
    "File with the certificate (PEM) that this process shows, its chain behind it. A new one is taken without a restart.",
  ),
  "tls.key": optionalText("File with the key (PEM) of that certificate."),
  "tls.serverName": optionalText(
    "A name that the certificates of all masters and workers carry: then they need not name the machines.",
  ),
  "log.level": choice("info", ["debug", "info", "warn", "error"], "Least severe messages that are logged."),
} as const satisfies Record<string, Setting<unknown>>;

export type SettingKey = keyof typeof settings;
export type Config = { readonly [K in SettingKey]: (typeof settings)[K] extends Setting<infer T> ? T : never };

export type ConfigSource = "flag" | "environment" | "file" | "default";
export type LoadedConfig = {
  readonly config: Config;
  readonly sources: Readonly<Record<SettingKey, ConfigSource>>;
  /** As written, without secrets: for `config show`. */
  readonly raw: Readonly<Record<SettingKey, unknown>>;
};

export type ConfigInput = {
  /** The parsed YAML document; undefined or null: no file. */
  readonly file?: unknown;
  readonly environment?: Readonly<Record<string, string | undefined>>;
  /** By full key. */
  readonly flags?: Readonly<Partial<Record<SettingKey, unknown>>>;
};

/** Throws `invalid` that lists every problem at once. */
export function loadConfig(input: ConfigInput): LoadedConfig {
  const problems: string[] = [];
  const fromFile = flatten(input.file, problems);
  const fromEnvironment = readEnvironment(input.environment ?? {}, problems);
  const config: Record<string, unknown> = {};
  const sources: Record<string, ConfigSource> = {};
  const raw: Record<string, unknown> = {};
  for (const key of Object.keys(settings) as SettingKey[]) {
    const setting: Setting<unknown> = settings[key];
    const [source, value] = firstGiven([
      ["flag", input.flags?.[key]],
      ["environment", fromEnvironment.get(key)],
      ["file", fromFile.get(key)],
      ["default", setting.initial],
    ]);
    sources[key] = source;
    raw[key] = setting.shown === undefined || value === undefined ? value : setting.shown(value);
    try {
      if (setting.shown === undefined) refuseTypographicQuotes(value);
      config[key] = setting.parse(value);
    } catch (error) {
      problems.push(`${key} (from ${describeSource(source, key)}): ${(error as Error).message}`);
    }
  }
  if (problems.length === 0) problems.push(...contradictions(config as Config));
  if (problems.length > 0) {
    throw new HeadpondError("invalid", `configuration: ${problems.join("; ")}`);
  }
  return {
    config: config as Config,
    sources: sources as LoadedConfig["sources"],
    raw: raw as LoadedConfig["raw"],
  };
}

/** `config` with other values, as written in a file, for some settings. Throws `invalid` that lists every problem. */
export function withSettings(config: Config, raw: Readonly<Record<string, unknown>>): Config {
  const problems: string[] = [];
  const changed: Record<string, unknown> = { ...config };
  for (const [key, value] of Object.entries(raw)) {
    const setting = (settings as Readonly<Record<string, Setting<unknown>>>)[key];
    if (setting === undefined) problems.push(unknownKey(key));
    else {
      try {
        changed[key] = setting.parse(value);
      } catch (error) {
        problems.push(`${key}: ${(error as Error).message}`);
      }
    }
  }
  if (problems.length === 0) problems.push(...contradictions(changed as Config));
  if (problems.length > 0) throw new HeadpondError("invalid", `configuration: ${problems.join("; ")}`);
  return changed as Config;
}

/** `journal.checkpointEvery` → `HEADPOND_JOURNAL_CHECKPOINT_EVERY`. */
export function environmentName(key: string): string {
  return `HEADPOND_${key
    .replaceAll(".", "_")
    .replace(/([a-z0-9])([A-Z])/g, "$1_$2")
    .toUpperCase()}`;
}

/** The reference of all settings in Markdown: docs/configuration.md is this text. */
export function configurationReference(): string {
  const lines = [
    "# Configuration",
    "",
    "Made by `headpond config docs`; a test holds the two together. Precedence: flag, environment, file (`--config`, else",
    "`headpond.yaml` or `headpond.yml` in the current directory, else in `/etc/headpond`), default. `headpond config show` tells each",
    "value and where it came from. Sizes are written `512MiB`, durations `300ms`, addresses `host:port`.",
    "",
  ];
  let section = "";
  for (const [key, setting] of Object.entries(settings)) {
    const [name = ""] = key.split(".");
    if (name !== section) {
      section = name;
      lines.push(`## ${section}`, "", "| key | kind | default | meaning |", "|---|---|---|---|");
    }
    lines.push(`| \`${key}\` | ${setting.kind} | ${showRaw(setting.initial)} | ${setting.help} |`);
    if (nextSection(key) !== section) lines.push("");
  }
  return `${lines.join("\n").trimEnd()}\n`;
}

/** The candidate with the fewest edits from `wrong`, if it is near enough to be meant. */
export function nearestName(wrong: string, candidates: readonly string[]): string | undefined {
  let best: string | undefined;
  let bestEdits = Math.max(2, Math.floor(wrong.length / 3)) + 1;
  for (const candidate of candidates) {
    const edits = editDistance(wrong.toLowerCase(), candidate.toLowerCase());
    if (edits < bestEdits) [best, bestEdits] = [candidate, edits];
  }
  return best;
}

/** What is wrong with values that are right one by one. */
function contradictions(config: Config): string[] {
  const problems = [
    ...(config["journal.type"] === "zookeeper" ? zookeeperProblems(config) : []),
    ...s3Problems(config),
    ...tlsProblems(config),
  ];
  const heartbeatMs = config["journal.raft.heartbeat"];
  const electionTimeoutMs = config["journal.raft.electionTimeout"];
  if (heartbeatMs >= 1 && heartbeatMs * 3 <= electionTimeoutMs) return problems;
  return [
    ...problems,
    `journal.raft.heartbeat: ${heartbeatMs}ms does not fit an electionTimeout of ${electionTimeoutMs}ms: ` +
      "take at least 1ms and at most a third of it",
  ];
}

/** A door to all data that stands open to a network must have been meant. */
function s3Problems(config: Config): string[] {
  const listen = config["gateways.s3"];
  const hasKeys = Object.keys(config["gateways.s3Keys"]).length > 0 || config["gateways.s3KeysFile"] !== undefined;
  if (listen === undefined || isLoopback(listen) || hasKeys || config["gateways.s3Anonymous"] !== "none") return [];
  return ["gateways.s3: name who may use it, in gateways.s3Keys or gateways.s3KeysFile"];
}

function tlsProblems(config: Config): string[] {
  const keys = ["tls.ca", "tls.certificate", "tls.key"] as const;
  const given = keys.filter((key) => config[key] !== undefined);
  const mode = config["tls.mode"];
  if (mode === "off" || given.length === keys.length || (given.length === 0 && mode === undefined)) return [];
  const missing = keys.filter((key) => config[key] === undefined);
  return [`${missing.join(", ")}: TLS needs all of ${keys.join(", ")}; \`headpond certs\` makes them`];
}

const sessionTimeoutMsMin = 100;

function zookeeperProblems(config: Config): string[] {
  const problem = (key: string, isOne: boolean, what: string): string[] =>
    isOne ? [`journal.zookeeper.${key}: ${what}`] : [];
  const root = config["journal.zookeeper.root"];
  const sessionTimeoutMs = config["journal.zookeeper.sessionTimeout"];
  const auth = config["journal.zookeeper.auth"];
  const user = config["journal.zookeeper.user"];
  const hasCertificate = config["journal.zookeeper.tlsCertificate"] !== undefined;
  const isAnonymous = user === undefined || config["journal.zookeeper.passwordFile"] === undefined;
  return [
    ...problem("servers", config["journal.zookeeper.servers"].length === 0, "name the servers of the ensemble"),
    ...problem(
      "store",
      config["journal.zookeeper.store"] === undefined,
      "say where the log is, e.g. file:///mnt/shared/journal",
    ),
    ...problem("root", !/^(\/[^/\s]+)+$/.test(root), `"${root}" is no node's path, e.g. /headpond/prod-eu`),
    ...problem(
      "sessionTimeout",
      sessionTimeoutMs < sessionTimeoutMsMin,
      `${sessionTimeoutMs}ms is less than ${sessionTimeoutMsMin}ms`,
    ),
    ...problem("auth", auth !== "none" && isAnonymous, `${auth} needs user and passwordFile`),
    ...problem("user", auth === "digest" && user?.includes(":") === true, "a name for digest has no colon"),
    ...problem(
      "tlsKey",
      hasCertificate !== (config["journal.zookeeper.tlsKey"] !== undefined),
      "goes with tlsCertificate",
    ),
  ];
}

function flatten(file: unknown, problems: string[]): Map<string, unknown> {
  const found = new Map<string, unknown>();
  const visit = (value: unknown, prefix: string): void => {
    if (typeof value !== "object" || value === null || Array.isArray(value)) {
      problems.push(prefix === "" ? "the file is not a map of sections" : unknownKey(prefix));
      return;
    }
    for (const [name, child] of Object.entries(value)) {
      const key = prefix === "" ? name : `${prefix}.${name}`;
      // All lines below it are commented out: nothing was given.
      if (child === null && (Object.hasOwn(settings, key) || isSection(key))) continue;
      if (Object.hasOwn(settings, key)) found.set(key, child);
      else if (child !== null && typeof child === "object" && !Array.isArray(child)) visit(child, key);
      else problems.push(unknownKey(key));
    }
  };
  if (file !== undefined && file !== null) visit(file, "");
  return found;
}

function isSection(key: string): boolean {
  return Object.keys(settings).some((setting) => setting.startsWith(`${key}.`));
}

/** Word processors and chats put them in place of plain ones; YAML takes them for part of the text. */
function refuseTypographicQuotes(raw: unknown): void {
  if (typeof raw === "object" && raw !== null) for (const value of Object.values(raw)) refuseTypographicQuotes(value);
  if (typeof raw !== "string" || !/^[“”„«»‘’‚]|[“”«»‘’]$/u.test(raw)) return;
  throw new HeadpondError("invalid", `${raw} is in typographic quotes: write "${raw.replace(/[“”„«»‘’‚]/gu, "")}"`);
}

function readEnvironment(
  environment: Readonly<Record<string, string | undefined>>,
  problems: string[],
): Map<string, string> {
  const keys = new Map(Object.keys(settings).map((key) => [environmentName(key), key]));
  const sections = new Set(Object.keys(settings).map((key) => environmentName(key.split(".")[0] as string)));
  const found = new Map<string, string>();
  for (const [name, value] of Object.entries(environment)) {
    if (!name.startsWith("HEADPOND_") || value === undefined) continue;
    const key = keys.get(name);
    if (key !== undefined) found.set(key, value);
    else if ([...sections].some((section) => name.startsWith(`${section}_`))) {
      const nearest = nearestName(name, [...keys.keys()]);
      problems.push(`unknown variable ${name}${nearest === undefined ? "" : `: did you mean ${nearest}?`}`);
    }
  }
  return found;
}

function unknownKey(key: string): string {
  const nearest = nearestName(key, Object.keys(settings));
  return `unknown key ${key}${nearest === undefined ? "; `headpond config docs` lists all" : `: did you mean ${nearest}?`}`;
}

function firstGiven(candidates: readonly (readonly [ConfigSource, unknown])[]): readonly [ConfigSource, unknown] {
  return candidates.find(([, value]) => value !== undefined) ?? ["default", undefined];
}

function describeSource(source: ConfigSource, key: string): string {
  return source === "environment" ? environmentName(key) : source === "file" ? "the file" : `the ${source}`;
}

function nextSection(key: string): string | undefined {
  const keys = Object.keys(settings);
  return keys[keys.indexOf(key) + 1]?.split(".")[0];
}

function showRaw(raw: unknown): string {
  if (raw === undefined) return "–";
  return `\`${typeof raw === "string" || typeof raw === "number" ? raw : JSON.stringify(raw)}\``;
}

function editDistance(a: string, b: string): number {
  let previous = Array.from({ length: b.length + 1 }, (_, i) => i);
  for (let i = 1; i <= a.length; i++) {
    const current = [i];
    for (let j = 1; j <= b.length; j++) {
      current[j] = Math.min(
        (previous[j] as number) + 1,
        (current[j - 1] as number) + 1,
        (previous[j - 1] as number) + (a[i - 1] === b[j - 1] ? 0 : 1),
      );
    }
    previous = current;
  }
  return previous[b.length] as number;
}
