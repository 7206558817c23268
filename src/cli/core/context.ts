/** The context of every command: common options, output, configuration and a lazily created client. */

import { accessSync, constants, readFileSync } from "node:fs";
import { hostname, userInfo } from "node:os";
import type { Command } from "commander";
import { formatAddress, parseMasterAddresses } from "../../base/address.ts";
import { type SettingKey, settings } from "../../base/config.ts";
import { type LoadedConfig, loadConfig } from "../../base/config-loader.ts";
import { defined } from "../../base/defined.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import { isInProgress } from "../../base/in-progress.ts";
import { stallTimeoutMsDefault } from "../../base/progress-deadline.ts";
import { isSilentStore } from "../../base/silent-store.ts";
import { decodeTextFile } from "../../base/text-file.ts";
import { formatDuration, parseDurationMs } from "../../base/units.ts";
import { type ConnectOptions, connect, type HeadpondClient, type TlsOptions } from "../../client/connect.ts";
import { describeRaise } from "../../client/feature-level.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { storedForCommand } from "../../server/stored-tls.ts";
import { clientTlsOf } from "../../server/tls-settings.ts";
import { clusterOfFile, type NamedCluster, readClustersFile, tokenOfCluster } from "./clusters-file.ts";
import type { CommandTrace } from "./command-trace.ts";
import { readConfigFile } from "./config-file.ts";
import { commonOption } from "./help.ts";
import { userHubToken } from "./hub-token.ts";
import { Output } from "./output.ts";
import { savedToken } from "./saved-tokens.ts";
import { tunnelEntryOf } from "./tunnel-entry.ts";

export type CommonFlags = {
  readonly json?: boolean;
  readonly masters?: string;
  readonly clusters?: string;
  readonly cluster?: string;
  readonly config?: string;
  readonly timeout?: string;
  readonly verbose?: boolean;
  readonly set?: readonly string[];
  /** For commands that work on a master's directory, which may name its certificate. */
  readonly dir?: string;
};

/** Delay before telling the user what the command is waiting for. */
const silenceMsMax = 1000;
const progressNoteMs = 5000;
const timeoutMsDefault = 60_000;
/** For a request to one master through a tunnel, whose set-up takes several round trips. */
const tunnelTimeoutMsMin = 5000;
/** For work that scales with the data: checkpoints, verification, a master catching up. */
const longTimeoutMsDefault = 30 * 60_000;

export class Context {
  readonly flags: CommonFlags;
  readonly output: Output;
  readonly clock = new NodeClock();
  /** Fires on Ctrl-C: long commands stop cleanly. */
  readonly signal: AbortSignal;
  /** Closed with the context, which also happens before an engine replaces this process. */
  trace: CommandTrace | undefined;
  /** The selected cluster of a clusters file. */
  #cluster: NamedCluster | undefined;
  /** Several clusters are queried at once, so waiting notes are suppressed. */
  readonly #isOneOfMany: boolean;
  #client: HeadpondClient | undefined;
  #progressNotedMs = Number.NEGATIVE_INFINITY;
  #hasNotedWait = false;
  #retryingScopes = 0;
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
      verbose: flags.verbose === true,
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

  /** The settings given by `--set`. Throws `invalid` for an unknown key. */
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
      stored: (config) => storedForCommand(config, this.flags.dir, file?.path),
    });
    return this.#loaded;
  }

  get configPath(): string | undefined {
    return this.#configPath;
  }

  /** All clusters of `--clusters` or `HEADPOND_CLUSTERS`, or undefined if the command targets one cluster. */
  clusters(): readonly NamedCluster[] | undefined {
    const file = this.#clustersFile();
    return file === undefined || this.#chosen() !== undefined ? undefined : readClustersFile(file);
  }

  /** `--masters` overrides `HEADPOND_CLUSTERS`. */
  #clustersFile(): string | undefined {
    const { masters, clusters, cluster } = this.flags;
    if (masters === undefined) return clusters ?? (process.env["HEADPOND_CLUSTERS"] || undefined);
    if (clusters === undefined && cluster === undefined) return undefined;
    throw new HeadpondError("invalid", "--masters cannot be combined with --clusters or --cluster");
  }

  #chosen(): NamedCluster | undefined {
    const { cluster } = this.flags;
    if (this.#cluster === undefined && cluster !== undefined) {
      this.#cluster = clusterOfFile(this.#clustersFile(), cluster);
    }
    return this.#cluster;
  }

  /** Returns the masters from the flag, the environment, the configuration file or the default, in that order. */
  masters(): readonly string[] {
    const cluster = this.#chosen();
    if (cluster !== undefined) return cluster.masters;
    if (this.flags.clusters !== undefined) throw whichCluster();
    const text = this.#mastersText();
    if (text !== undefined) return tunnelEntryOf(text)?.masters ?? parseMasterAddresses(text).map(formatAddress);
    const { config, sources } = this.loadConfig();
    // With a clusters file, do not fall back to a master on this machine.
    const isConfigured = sources["worker.masters"] !== "default" && sources["worker.masters"] !== "stored";
    if (!isConfigured && this.#clustersFile() !== undefined) throw whichCluster();
    return config["worker.masters"];
  }

  /** The URL through which all nodes are reached, if one was given in place of the masters. */
  via(): string | undefined {
    return (this.#chosen() ?? tunnelEntryOf(this.#mastersText() ?? ""))?.via;
  }

  #mastersText(): string | undefined {
    return this.flags.masters ?? process.env["HEADPOND_MASTERS"];
  }

  /** Says that the command is waiting for the masters, unless it has said so already. */
  noteWait(text: string): void {
    if (!this.#hasNotedWait) this.output.note(text);
    this.#hasNotedWait = true;
  }

  /**
   * Declare it with `using` around work that repeats failed requests until a `ProgressDeadline`. The note of a wait then
   * states that deadline instead of the request's.
   */
  retryingOutages(): Disposable {
    // An earlier note has stated another deadline.
    if (this.#retryingScopes++ === 0) this.#hasNotedWait = false;
    return { [Symbol.dispose]: () => void this.#retryingScopes-- };
  }

  #describeDeadline(requestRemainingMs: number): string {
    // `--timeout` sets both deadlines.
    if (this.#retryingScopes === 0 || this.flags.timeout !== undefined)
      return `for ${formatDuration(requestRemainingMs)} at most`;
    // The request that is running at the deadline may finish.
    return `for about ${formatDuration(stallTimeoutMsDefault)}`;
  }

  #noteProgress(text: string): void {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.#progressNotedMs < progressNoteMs) return;
    this.#progressNotedMs = nowMs;
    this.output.note(text);
  }

  client(): HeadpondClient {
    const startMs = this.clock.monotonicMs();
    this.#client ??= this.connect({
      masters: this.masters(),
      timeoutMs: this.timeoutMs,
      ...(this.flags.timeout !== undefined && { storeTimeoutMs: this.timeoutMs }),
      onWait: (reason, remainingMs) => {
        const { message } = reason;
        if (isInProgress(reason)) return this.#noteProgress(message);
        if (this.#isOneOfMany || this.clock.monotonicMs() - startMs < silenceMsMax) return;
        this.noteWait(
          `waiting for ${isSilentStore(reason) ? "an under store" : "the masters"}, ${this.#describeDeadline(remainingMs)}: ${message}`,
        );
      },
    });
    return this.#client;
  }

  /** Creates an additional client with the configured certificate and the token for these masters. */
  connect(options: ConnectOptions): HeadpondClient {
    const tls = this.tls();
    const token = options.token ?? this.token();
    const via = this.via();
    const { follow, timeoutMs } = options;
    return connect({
      clientName: localUser(),
      hubToken: userHubToken(process.env),
      onFeatureLevelRaised: (change) => this.output.note(`this command ${describeRaise(change)}`),
      ...options,
      ...defined({ via }),
      ...(via !== undefined && follow === false && timeoutMs && { timeoutMs: Math.max(timeoutMs, tunnelTimeoutMsMin) }),
      ...defined({ tls, token }),
    });
  }

  /** A token is sent only to its own cluster, so the environment's token is not used for a named cluster. */
  token(): ConnectOptions["token"] {
    const masters = this.masters();
    const cluster = this.#chosen();
    return cluster === undefined ? tokenFor(masters) : (tokenOfCluster(cluster) ?? savedToken(masters));
  }

  /** Returns the TLS options, if any. With explicit masters, a broken configuration file is ignored unless it was named. */
  tls(): TlsOptions | undefined {
    if (/^http:/i.test(this.via() ?? "")) return undefined;
    const cluster = this.#chosen();
    if (cluster !== undefined) return cluster.tls;
    const isNeeded = this.flags.masters === undefined && process.env["HEADPOND_MASTERS"] === undefined;
    try {
      const tls = clientTlsOf(this.loadConfig().config);
      // On a node's machine, the configuration names a key that only the node's user can read.
      const usesToken = tls?.key !== undefined && isForbidden(tls.key) && this.token() !== undefined;
      return usesToken ? { ...tls, certificate: undefined, key: undefined } : tls;
    } catch (error) {
      const isNamed = this.flags.config !== undefined || this.flags.set !== undefined;
      if (isNeeded || isNamed || Object.keys(process.env).some((name) => name.startsWith("HEADPOND_TLS_"))) throw error;
      return undefined;
    }
  }

  async close(): Promise<void> {
    await this.#client?.close();
    await this.trace?.close();
  }
}

function isForbidden(path: string): boolean {
  try {
    accessSync(path, constants.R_OK);
    return false;
  } catch (error) {
    return errnoOf(error) === "EACCES";
  }
}

function whichCluster(): HeadpondError {
  return new HeadpondError("invalid", "this command works on one cluster: select it with --cluster NAME");
}

/** The name that masters record for a caller without a token. */
function localUser(): string {
  try {
    return `${userInfo().username}@${hostname()}`;
  } catch {
    // A container may run under a uid that has no name.
    return `somebody@${hostname()}`;
  }
}

/** Uses `HEADPOND_TOKEN`, else the current content of `HEADPOND_TOKEN_FILE`, else the token saved by `login`. */
function tokenFor(masters: readonly string[]): ConnectOptions["token"] {
  const { HEADPOND_TOKEN: fromEnvironment, HEADPOND_TOKEN_FILE: file } = process.env;
  if (fromEnvironment !== undefined && fromEnvironment.trim() !== "") return fromEnvironment.trim();
  return file === undefined || file === "" ? savedToken(masters) : () => tokenIn(file);
}

function tokenIn(file: string): string {
  try {
    return decodeTextFile(readFileSync(file), file);
  } catch (error) {
    throw new HeadpondError("invalid", `HEADPOND_TOKEN_FILE: ${file} cannot be read: ${(error as Error).message}`);
  }
}

/** Adds the flags that every command has. */
export function withCommonFlags(command: Command, options: { readonly asksMasters: boolean }): Command {
  const add = (flags: string, description: string): Command => command.addOption(commonOption(flags, description));
  add("--json", "Print only JSON on stdout");
  if (options.asksMasters) {
    add(
      "--masters <addresses>",
      "Comma-separated host:port of the masters, or the console's URL (env: HEADPOND_MASTERS)",
    );
    add("--clusters <file>", "File that lists several clusters (env: HEADPOND_CLUSTERS)");
    add("--cluster <name>", "Use this cluster from the clusters file");
  }
  add("--config <file>", "Configuration file (default: headpond.yaml, /etc/headpond/headpond.yaml)");
  add("--timeout <duration>", "Timeout of each request to the cluster, and of a wait without progress, e.g. 30s");
  add("--set <key=value...>", "Override a configuration setting");
  add("-v, --verbose", "Print more detail");
  return command.addHelpOption(commonOption("-h, --help", "Show help"));
}

function parseSetFlags(pairs: readonly string[]): Partial<Record<SettingKey, unknown>> {
  const flags: Partial<Record<SettingKey, unknown>> = {};
  for (const pair of pairs) {
    const equals = pair.indexOf("=");
    const key = pair.slice(0, equals);
    if (equals < 1 || !Object.hasOwn(settings, key)) {
      // The value of a misspelt key may be a secret.
      const shown = equals < 1 ? pair : `${key}=...`;
      throw new HeadpondError("invalid", `--set ${shown}: write key=value with a key of \`headpond config docs\``);
    }
    flags[key as SettingKey] = pair.slice(equals + 1);
  }
  return flags;
}
