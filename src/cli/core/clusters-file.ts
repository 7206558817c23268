/**
 * Parses the `--clusters` file: named clusters, each with its masters and credentials. It is read and validated like
 * the configuration. Relative paths are resolved against the file's directory, so it works from anywhere.
 */

import { readFileSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, resolve } from "node:path";
import { type Config, settings } from "../../base/config.ts";
import { loadConfig } from "../../base/config-loader.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { nearestName } from "../../base/nearest-name.ts";
import { decodeTextFile } from "../../base/text-file.ts";
import { parseDurationMs } from "../../base/units.ts";
import type { TlsOptions } from "../../client/connect.ts";
import { clientTlsOf } from "../../server/tls-settings.ts";
import { readConfigFile } from "./config-file.ts";
import { tunnelEntryOf } from "./tunnel-entry.ts";

export type NamedCluster = {
  readonly name: string;
  readonly masters: readonly string[];
  /** The URL of a master's HTTP port, through which all nodes are reached. */
  readonly via?: string;
  readonly tokenFile: string | undefined;
  /** Undefined if the cluster does not use TLS. */
  readonly tls: TlsOptions | undefined;
  /** Timeout for this cluster when all clusters are queried. */
  readonly timeoutMs: number;
};

const timeoutDefault = "5s";
const keys = ["masters", "tokenFile", "tls", "timeout"];

/** Returns the clusters in file order. Throws one `invalid` error that lists every problem. */
export function readClustersFile(path: string): readonly NamedCluster[] {
  return parseClusters(path, readConfigFile(path)?.content);
}

/** Returns the cluster that `--cluster` names. Throws `invalid` without a file, and `not-found` for an unknown name. */
export function clusterOfFile(path: string | undefined, name: string): NamedCluster {
  if (path === undefined) {
    throw new HeadpondError("invalid", `--cluster ${name}: name the clusters file with --clusters FILE`);
  }
  const all = readClustersFile(path);
  const found = all.find((cluster) => cluster.name === name);
  if (found !== undefined) return found;
  throw new HeadpondError("not-found", `${path} has no ${name}: there are ${all.map((one) => one.name).join(", ")}`);
}

/** `content` is the parsed document. */
export function parseClusters(path: string, content: unknown): readonly NamedCluster[] {
  const problems: string[] = [];
  const attempt = <T>(what: string, run: () => readonly T[]): readonly T[] => {
    try {
      return run();
    } catch (error) {
      if (!isHeadpondError(error)) throw error;
      problems.push(`${what}${error.message}`);
      return [];
    }
  };
  const entries = attempt("", () => {
    const { clusters, ...others } = asMap(content);
    const [other] = Object.keys(others);
    if (other !== undefined) throw new HeadpondError("invalid", unknown(other, ["clusters"]));
    return Array.isArray(clusters) ? clusters.map(namedEntry) : Object.entries(asMap(clusters));
  });
  const found = entries.flatMap(([name, entry]) =>
    attempt(`${name}: `, () => [parseCluster(dirname(path), name, entry)]),
  );
  for (const what of [found.map(({ name }) => name), found.flatMap(({ masters }) => masters)]) {
    const twice = what.find((one, i) => what.indexOf(one) !== i);
    if (twice !== undefined) problems.push(`${twice} is there twice: names and masters belong to one cluster each`);
  }
  if (entries.length === 0 && problems.length === 0) {
    problems.push('it names no cluster: write `clusters: { prod-eu: { masters: ["h1:7070"] } }`');
  }
  if (problems.length > 0) throw new HeadpondError("invalid", `clusters file ${path}: ${problems.join("; ")}`);
  return found;
}

/** Converts the list form (`- { name: prod-eu, masters: ... }`) to a map entry. */
function namedEntry(item: unknown): [string, unknown] {
  const { name, ...entry } = asMap(item);
  if (name === undefined || name === null) throw new HeadpondError("invalid", "a cluster of the list has no name");
  return [String(name), entry];
}

/** Reads the cluster's token. Throws `invalid` if the file is unreadable or empty. */
export function tokenOfCluster({ name, tokenFile }: NamedCluster): string | undefined {
  if (tokenFile === undefined) return undefined;
  let token: string | undefined;
  try {
    token = decodeTextFile(readFileSync(tokenFile), tokenFile).trim();
  } catch (error) {
    throw new HeadpondError("invalid", `the token of cluster ${name}: ${(error as Error).message}`, { cause: error });
  }
  if (token === "") throw new HeadpondError("invalid", `the token of cluster ${name}: ${tokenFile} is empty`);
  return token;
}

function parseCluster(directory: string, name: string, entry: unknown): NamedCluster {
  if (!/^[\p{L}\p{N}][\p{L}\p{N}._-]{0,63}$/u.test(name)) {
    throw new HeadpondError("invalid", "a name is up to 64 letters, digits, dots, underscores and hyphens");
  }
  // Short form: `prod-eu: h1:7070,h2:7070`.
  const given = typeof entry === "string" || Array.isArray(entry) ? { masters: entry } : asMap(entry);
  const other = Object.keys(given).find((key) => !keys.includes(key));
  if (other !== undefined) throw new HeadpondError("invalid", unknown(other, keys));
  const { masters, tokenFile, tls, timeout } = given;
  if (masters === undefined || masters === null) throw new HeadpondError("invalid", "masters is missing");
  const found = (path: unknown): string =>
    // PEM text may be given inline.
    String(path).startsWith("-----BEGIN ")
      ? String(path)
      : resolve(directory, String(path).replace(/^~(?=\/)/, homedir()));
  const timeoutMs = parseDurationMs((timeout ?? timeoutDefault) as string | number);
  if (timeoutMs <= 0) throw new HeadpondError("invalid", "timeout: write how long to wait for it, e.g. 5s");
  return {
    name,
    ...(tunnelEntryOf(String(masters)) ?? { masters: settings["worker.masters"].parse(masters) }),
    tokenFile: tokenFile === undefined || tokenFile === null ? undefined : found(tokenFile),
    tls: parseTls(tls, found),
    timeoutMs,
  };
}

/** Uses the keys and rules of the configuration's `tls` section. */
function parseTls(section: unknown, found: (path: unknown) => string): TlsOptions | undefined {
  if (section === undefined || section === null) return undefined;
  const options = clientTlsOf(checkedTls(section));
  if (options === undefined) return undefined;
  const { ca, certificate, key } = options;
  return { ...options, ca: found(ca), certificate: certificate && found(certificate), key: key && found(key) };
}

function checkedTls(section: unknown): Config {
  try {
    return loadConfig({ file: { tls: section } }).config;
  } catch (error) {
    if (!isHeadpondError(error)) throw error;
    throw new HeadpondError("invalid", error.message.replace(/^configuration: /, ""), { cause: error });
  }
}

/** A key whose children are all commented out parses as null. */
function asMap(value: unknown): Readonly<Record<string, unknown>> {
  if (value === undefined || value === null) return {};
  if (typeof value === "object" && !Array.isArray(value)) return value as Record<string, unknown>;
  throw new HeadpondError("invalid", `${JSON.stringify(value).slice(0, 80)} is not a map of keys and values`);
}

function unknown(key: string, known: readonly string[]): string {
  const nearest = nearestName(key, known);
  return `unknown key ${key}: ${nearest === undefined ? `there are ${known.join(", ")}` : `did you mean ${nearest}?`}`;
}
