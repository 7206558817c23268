/** What every command gets: the common flags, the output, the configuration, and a client when it asks for one. */

import { readFileSync } from "node:fs";
import { hostname, userInfo } from "node:os";
import type { Command } from "commander";
import { formatAddress, parseMasterAddresses } from "../../base/address.ts";
import { type LoadedConfig, loadConfig, type SettingKey, settings } from "../../base/config.ts";
import { HeadpondError } from "../../base/errors.ts";
import { formatDuration, parseDurationMs } from "../../base/units.ts";
import { type ConnectOptions, connect, type HeadpondClient, type TlsOptions } from "../../client/connect.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { clusterOfFile, type NamedCluster, readClustersFile, tokenOfCluster } from "./clusters-file.ts";
import { readConfigFile } from "./config-file.ts";
import { commonOption } from "./help.ts";
import { Output } from "./output.ts";
import { keptToken } from "./saved-tokens.ts";
import { tlsOf } from "./tls-settings.ts";

export type CommonFlags = {
  readonly json?: boolean;
  readonly masters?: string;
  readonly clusters?: string;
  readonly cluster?: string;
  readonly config?: string;
  readonly timeout?: string;
  readonly verbose?: boolean;
  readonly set?: readonly string[];
};

/** Who waits is told for what after so long. */
const silenceMsMax = 1000;
const timeoutMsDefault = 60_000;
/** Of work that takes as long as there is data: checkpoints, verification, a master that catches up. */
const longTimeoutMsDefault = 30 * 60_000;

export class Context {
  readonly flags: CommonFlags;
  readonly output: Output;
  readonly clock = new NodeClock();
  /** Fires on Ctrl-C: long commands stop cleanly. */
  readonly signal: AbortSignal;
  /** Of several: the one that is asked. */
  #cluster: NamedCluster | undefined;
  /** Several are asked at once: none of them says that it is waited for. */
  readonly #isOneOfMany: boolean;
  #client: HeadpondClient | undefined;
  #loaded: LoadedConfig | undefined;
  /** The configuration file that was read, if there is one. */
  #configPath: string | undefined;

  constructor(flags: CommonFlags, signal: AbortSignal, cluster?: NamedCluster) {
    this.flags = flags;
    this.signal = signal;
    this.#cluster = cluster;
    this.#isOneOfMany = cluster !== undefined;
    this.output = new Output({
      json: flags.json === true,
      streams: { out: process.stdout, err: process.stderr },
      noColour: process.env["NO_COLOR"] !== undefined,
    });
  }

  get timeoutMs(): number {
    return this.flags.timeout === undefined ? timeoutMsDefault : parseDurationMs(this.flags.timeout);
  }

  get longTimeoutMs(): number {
    return this.flags.timeout === undefined ? longTimeoutMsDefault : this.timeoutMs;
  }

  /** Settings by `--set`. Throws `invalid` for one that does not exist. */
  get settings(): Partial<Record<SettingKey, unknown>> {
    return parseSetFlags(this.flags.set ?? []);
  }

  /** The configuration of this process, with where each value came from. */
  loadConfig(overrides: Partial<Record<SettingKey, unknown>> = {}): LoadedConfig {
    if (this.#loaded !== undefined) return this.#loaded;
    const file = readConfigFile(this.flags.config);
    this.#configPath = file?.path;
    this.#loaded = loadConfig({
      file: file?.content,
      environment: process.env,
      flags: { ...this.settings, ...overrides },
    });
    return this.#loaded;
  }

  get configPath(): string | undefined {
    return this.#configPath;
  }

  /** All of `--clusters` or `HEADPOND_CLUSTERS`; undefined: one is asked. */
  clusters(): readonly NamedCluster[] | undefined {
    const file = this.#clustersFile();
    return file === undefined || this.#chosen() !== undefined ? undefined : readClustersFile(file);
  }

  /** Who names masters means those, whatever the environment says of clusters. */
  #clustersFile(): string | undefined {
    const { masters, clusters, cluster } = this.flags;
    if (masters === undefined) return clusters ?? (process.env["HEADPOND_CLUSTERS"] || undefined);
    if (clusters === undefined && cluster === undefined) return undefined;
    throw new HeadpondError(
      "invalid",
      "--masters says where one cluster is: leave out --clusters and --cluster, or it",
    );
  }

  #chosen(): NamedCluster | undefined {
    const { cluster } = this.flags;
    if (this.#cluster === undefined && cluster !== undefined) {
      this.#cluster = clusterOfFile(this.#clustersFile(), cluster);
    }
    return this.#cluster;
  }

  /** Masters by flag, environment, configuration file, default. */
  masters(): readonly string[] {
    const cluster = this.#chosen();
    if (cluster !== undefined) return cluster.masters;
    if (this.flags.clusters !== undefined) throw whichCluster();
    const text = this.flags.masters ?? process.env["HEADPOND_MASTERS"];
    if (text !== undefined) return parseMasterAddresses(text).map(formatAddress);
    const { config, sources } = this.loadConfig();
    // Who has named clusters does not mean whatever may run on this machine.
    if (sources["worker.masters"] === "default" && this.#clustersFile() !== undefined) throw whichCluster();
    return config["worker.masters"];
  }

  client(): HeadpondClient {
    const startMs = this.clock.monotonicMs();
    let isTold = false;
    this.#client ??= this.connect({
      masters: this.masters(),
      timeoutMs: this.timeoutMs,
      onWait: ({ message }, remainingMs) => {
        if (isTold || this.#isOneOfMany || this.clock.monotonicMs() - startMs < silenceMsMax) return;
        isTold = true;
        this.output.note(`waiting for the masters, for ${formatDuration(remainingMs)} at most: ${message}`);
      },
    });
    return this.#client;
  }

  /** Another client than the command's own, with the certificate that the configuration names and the token that there is for its masters. */
  connect(options: ConnectOptions): HeadpondClient {
    const tls = this.tls();
    const token = options.token ?? this.#token();
    return connect({
      clientName: personHere(),
      ...options,
      ...(tls === undefined ? {} : { tls }),
      ...(token === undefined ? {} : { token }),
    });
  }

  /** A token goes to no other cluster than its own: that of the environment is for the one that the environment names. */
  #token(): ConnectOptions["token"] {
    const masters = this.masters();
    const cluster = this.#chosen();
    return cluster === undefined ? tokenFor(masters) : (tokenOfCluster(cluster) ?? keptToken(masters));
  }

  /** How this machine speaks TLS to the cluster, if it does. Who names the masters needs no configuration, be there one or not. */
  tls(): TlsOptions | undefined {
    const cluster = this.#chosen();
    if (cluster !== undefined) return cluster.tls;
    const isNeeded = this.flags.masters === undefined && process.env["HEADPOND_MASTERS"] === undefined;
    try {
      return tlsOf(this.loadConfig().config);
    } catch (error) {
      if (isNeeded || Object.keys(process.env).some((name) => name.startsWith("HEADPOND_TLS_"))) throw error;
      return undefined;
    }
  }

  async close(): Promise<void> {
    await this.#client?.close();
  }
}

function whichCluster(): HeadpondError {
  return new HeadpondError("invalid", "this command asks one cluster: say which of the file by --cluster NAME");
}

/** How masters call whoever has shown no token. */
function personHere(): string {
  try {
    return `${userInfo().username}@${hostname()}`;
  } catch {
    // A container may run as somebody who has no name.
    return `somebody@${hostname()}`;
  }
}

/** `HEADPOND_TOKEN`, else what is in the file `HEADPOND_TOKEN_FILE` at any time, else what `headpond login` has kept. */
function tokenFor(masters: readonly string[]): ConnectOptions["token"] {
  const { HEADPOND_TOKEN: told, HEADPOND_TOKEN_FILE: file } = process.env;
  if (told !== undefined && told.trim() !== "") return told.trim();
  return file === undefined || file === "" ? keptToken(masters) : () => tokenIn(file);
}

function tokenIn(file: string): string {
  try {
    return readFileSync(file, "utf8");
  } catch (error) {
    throw new HeadpondError("invalid", `HEADPOND_TOKEN_FILE: ${file} cannot be read: ${(error as Error).message}`);
  }
}

/** Adds the flags that every command has. */
export function withCommonFlags(command: Command, options: { readonly asksMasters: boolean }): Command {
  const add = (flags: string, description: string): Command => command.addOption(commonOption(flags, description));
  add("--json", "print JSON and nothing else on stdout");
  if (options.asksMasters) {
    add("--masters <addresses>", "host:port of the masters, comma separated (HEADPOND_MASTERS)");
    add("--clusters <file>", "ask all clusters of this file, or one of them (HEADPOND_CLUSTERS)");
    add("--cluster <name>", "this cluster of the file");
  }
  add("--config <file>", "configuration file (default: headpond.yaml, /etc/headpond/headpond.yaml)");
  add("--timeout <duration>", "give up after, e.g. 30s");
  add("--set <key=value...>", "override one setting of the configuration");
  add("-v, --verbose", "say more on stderr");
  return command.addHelpOption(commonOption("-h, --help", "display help for command"));
}

function parseSetFlags(pairs: readonly string[]): Partial<Record<SettingKey, unknown>> {
  const flags: Partial<Record<SettingKey, unknown>> = {};
  for (const pair of pairs) {
    const equals = pair.indexOf("=");
    const key = pair.slice(0, equals);
    if (equals < 1 || !Object.hasOwn(settings, key)) {
      throw new HeadpondError("invalid", `--set ${pair}: write key=value with a key of \`headpond config docs\``);
    }
    flags[key as SettingKey] = pair.slice(equals + 1);
  }
  return flags;
}
