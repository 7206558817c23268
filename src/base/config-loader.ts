/**
 * Builds the configuration from its sources. Precedence: flag, `HEADPOND_SECTION_KEY`, file, stored, default.
 *
 * Unknown keys, wrong units and contradictions are errors; an unknown key suggests the nearest valid one. Pure: the CLI
 * reads the file and the environment.
 */

import { isLoopback } from "./address.ts";
import { withoutCredentials } from "./auth/secret-redaction.ts";
import { type Config, environmentName, type SettingKey, settings } from "./config.ts";
import { type Setting, typographicQuotes } from "./config-kinds.ts";
import { HeadpondError } from "./errors.ts";
import { nearestName } from "./nearest-name.ts";

export type ConfigSource = "flag" | "environment" | "file" | "stored" | "default";
/** Unparsed values that a node remembers in its directories. */
export type StoredSettings = Readonly<Partial<Record<SettingKey, unknown>>>;
export type LoadedConfig = {
  readonly config: Config;
  readonly sources: Readonly<Record<SettingKey, ConfigSource>>;
  /** As written, with secrets. Pass a value through `shownSetting` before displaying it. */
  readonly raw: Readonly<Record<SettingKey, unknown>>;
};

export type ConfigInput = {
  /** The parsed YAML document; undefined or null: no file. */
  readonly file?: unknown;
  readonly filePath?: string | undefined;
  readonly environment?: Readonly<Record<string, string | undefined>>;
  /** By full key. */
  readonly flags?: Readonly<Partial<Record<SettingKey, unknown>>>;
  /** Returns values that replace defaults. Receives the configuration without them, which names the directories. */
  readonly stored?: (config: Config) => StoredSettings;
};

/** Throws one `invalid` error that lists every problem. */
export function loadConfig(input: ConfigInput): LoadedConfig {
  const given = readSettings(input, {});
  const loaded = input.stored === undefined ? given : readSettings(input, input.stored(given.config));
  const problems = contradictions(loaded.config);
  if (problems.length > 0) throw new HeadpondError("invalid", `configuration: ${problems.join("; ")}`);
  return loaded;
}

function readSettings(input: ConfigInput, stored: StoredSettings): LoadedConfig {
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
      ["stored", stored[key]],
      ["default", setting.initial],
    ]);
    sources[key] = source;
    raw[key] = value;
    try {
      if (setting.shown === undefined) refuseTypographicQuotes(value);
      config[key] = setting.parse(value);
    } catch (error) {
      problems.push(`${key} (from ${describeSource(source, key)}): ${shownProblem(error)}`);
    }
  }
  if (problems.length > 0) {
    throw new HeadpondError("invalid", `configuration: ${problems.join("; ")}`);
  }
  return {
    config: config as Config,
    sources: sources as LoadedConfig["sources"],
    raw: raw as LoadedConfig["raw"],
  };
}

/** Overrides settings of `config` with unparsed values. Throws one `invalid` error that lists every problem. */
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
        problems.push(`${key}: ${shownProblem(error)}`);
      }
    }
  }
  if (problems.length === 0) problems.push(...contradictions(changed as Config));
  if (problems.length > 0) throw new HeadpondError("invalid", `configuration: ${problems.join("; ")}`);
  return changed as Config;
}

/** The message of a parser, which may quote the value. */
function shownProblem(error: unknown): string {
  const { message } = error as Error;
  return message.includes("PRIVATE KEY-----") ? "the private key is not valid here" : withoutCredentials(message);
}

/** Conflicts between individually valid values. */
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

/** Exposing all data to a network without keys must be an explicit choice. */
function s3Problems(config: Config): string[] {
  const listen = config["gateways.s3"];
  const hasKeys = Object.keys(config["gateways.s3Keys"]).length > 0 || config["gateways.s3KeysFile"] !== undefined;
  if (listen === undefined || isLoopback(listen) || hasKeys || config["gateways.s3Anonymous"] !== "none") return [];
  return ["gateways.s3: name who may use it, in gateways.s3Keys or gateways.s3KeysFile"];
}

function tlsProblems(config: Config): string[] {
  const hasNeither = config["tls.certificate"] === undefined && config["tls.key"] === undefined;
  // Enough for a client with a token.
  return hasNeither && config["tls.ca"] !== undefined ? [] : nodeTlsProblems(config);
}

/** A master or worker that uses TLS needs its own certificate. */
export function nodeTlsProblems(config: Config): string[] {
  const keys = ["tls.ca", "tls.certificate", "tls.key"] as const;
  const missing = keys.filter((key) => config[key] === undefined);
  const mode = config["tls.mode"];
  if (mode === "off" || missing.length === 0 || (missing.length === keys.length && mode === undefined)) return [];
  return [
    `${missing.join(", ")}: TLS needs all of ${keys.join(", ")} on a master or worker, and tls.ca on a client; \`headpond certs\` makes them`,
  ];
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
    ...problem("root", !/^(\/[^/\s]+)+$/.test(root), `"${root}" is not a ZooKeeper path, e.g. /headpond/prod-eu`),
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
      // An empty section, e.g. with all its lines commented out.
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

function refuseTypographicQuotes(raw: unknown): void {
  if (typeof raw === "object" && raw !== null) for (const value of Object.values(raw)) refuseTypographicQuotes(value);
  if (typeof raw !== "string" || !typographicQuotes.test(raw)) return;
  throw new HeadpondError("invalid", `${raw} is in typographic quotes: write "${raw.replace(/[“”„«»‘’‚]/gu, "")}"`);
}

function readEnvironment(
  environment: Readonly<Record<string, string | undefined>>,
  problems: string[],
): Map<string, unknown> {
  const keys = new Map(Object.keys(settings).map((key) => [environmentName(key), key]));
  const sections = new Set(Object.keys(settings).map((key) => environmentName(key.split(".")[0] as string)));
  const found = new Map<string, unknown>();
  for (const [name, value] of Object.entries(environment)) {
    if (!name.startsWith("HEADPOND_") || value === undefined) continue;
    const key = keys.get(name);
    if (key === undefined && isServiceLink(name, environment)) continue;
    if (key !== undefined) found.set(key, variableValue(settings[key as SettingKey], value));
    else if ([...sections].some((section) => name.startsWith(`${section}_`))) {
      const nearest = nearestName(name, [...keys.keys()]);
      problems.push(`unknown variable ${name}${nearest === undefined ? "" : `: did you mean ${nearest}?`}`);
    }
  }
  return found;
}

/**
 * Kubernetes gives each pod these variables for every Service in its namespace, e.g. `HEADPOND_MASTER_SERVICE_HOST` and
 * `HEADPOND_MASTER_PORT_7071_TCP` for a Service named headpond-master.
 */
function isServiceLink(name: string, environment: Readonly<Record<string, string | undefined>>): boolean {
  const link = /^(.+?)_(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT|PORT_\d+_(?:TCP|UDP|SCTP)(?:_(?:PROTO|PORT|ADDR))?)$/;
  const service = link.exec(name)?.[1];
  return service !== undefined && environment[`${service}_SERVICE_HOST`] !== undefined;
}

/** A variable can give a list or a map as JSON, which can express everything that the file can. */
function variableValue({ kind }: Setting<unknown>, text: string): unknown {
  if (!/^(list|map)/.test(kind) || !/^\s*[[{]/.test(text)) return text;
  try {
    return JSON.parse(text);
  } catch {
    // For example `[::1]:7070`.
    return text;
  }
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
