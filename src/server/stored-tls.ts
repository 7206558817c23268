/**
 * A node's stored TLS state (docs/formats/tls.md). Each of its directories records that TLS is on and where the
 * files are, so a start without the settings uses the same files or fails. Only `tls.mode: off` turns TLS off. Commands
 * on the machine find the certificate and the masters in the same way.
 */

import { accessSync, constants, existsSync, readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import type { Config } from "../base/config.ts";
import type { StoredSettings } from "../base/config-loader.ts";
import { HeadpondError } from "../base/errors.ts";
import { decodeTextFile } from "../base/text-file.ts";
import { isPemText } from "../io/tls/pem-file.ts";
import { makeKeyDirectory, replaceFile } from "./certificate-files.ts";
import { bestPlace, type Files, filesBeside, workerPlaces } from "./joined-files.ts";
import { tlsOf } from "./tls-settings.ts";

export type Role = "master" | "worker";

/** `configFile` is the path of the configuration file, if there is one. */
export type Start = { readonly configFile?: string | undefined; readonly isJoining?: boolean };

/** `files` is absent if TLS is off, or if the settings contained PEM text. */
type TlsRecord = { readonly isOn: boolean; readonly files?: Files; readonly serverName?: string | undefined };

/** Stored beside a certificate that came from an invitation. */
export type JoinRecord = {
  readonly masters: readonly string[];
  /** SHA-256 of the redeemed tokens, which may stay in a service file. */
  readonly tokens: readonly string[];
};

export const tlsRecordName = "tls.json";
const fileNames = ["ca", "certificate", "key"] as const;

/**
 * The stored settings of a role that is about to start. With `isJoining`, the files need not exist yet. Throws `invalid`
 * if TLS was on and cannot be used.
 */
export function storedForRole(config: Config, role: Role, { configFile, isJoining }: Start = {}): StoredSettings {
  const certificate = config["tls.certificate"];
  const isComplete = certificate !== undefined && config["tls.ca"] !== undefined && config["tls.key"] !== undefined;
  if (isComplete) return mastersOf(certificate);
  const places = placesOf(config, role, configFile);
  // An interrupted copy has no key.
  const joined = places.find(({ key }) => existsSync(key)) ?? places.find(hasJoined);
  const record: TlsRecord | undefined = recordOf(config, role) ?? (joined && { isOn: true, files: joined });
  const own = joined ?? (isJoining ? bestPlace(places) : undefined) ?? filesBesideRole(config, role);
  if (config["tls.mode"] === "off") return mastersOf((record?.files ?? own).certificate);
  if (isJoining) {
    // A token never replaces files that the operator manages, unless the configuration names them.
    const wasJoined = record?.files !== undefined && existsSync(joinRecordPath(record.files.certificate));
    return settingsOf(wasJoined ? record.files : own, record?.serverName);
  }
  if (record?.isOn !== true) {
    const isTurnedOn = config["tls.mode"] !== undefined && joined !== undefined;
    return isTurnedOn ? settingsOf(own, undefined) : mastersOf(own.certificate);
  }
  const { files } = record;
  const isMissing = (name: keyof Files): boolean =>
    config[`tls.${name}`] === undefined && !existsSync(files?.[name] ?? "");
  const missing = fileNames.find(isMissing);
  if (files !== undefined && missing === undefined) return settingsOf(files, record.serverName);
  const what = files === undefined || missing === undefined ? "its settings are" : `${files[missing]} is`;
  throw new HeadpondError(
    "invalid",
    `this ${role} has used TLS, and ${what} missing: set tls.ca, tls.certificate and tls.key, or use --join with a new token. To run without TLS, set tls.mode: off`,
  );
}

/** The stored settings of the master or worker on this machine, if this user may read its key. Never throws. */
export function storedForCommand(
  config: Config,
  masterDirectory: string | undefined,
  configFile?: string,
): StoredSettings {
  const named =
    masterDirectory === undefined ? [] : [[{ ...config, "master.dir": masterDirectory }, "master"] as const];
  for (const [own, role] of [...named, [config, "master"], [config, "worker"]] as const) {
    try {
      const stored = storedForRole(own, role, { configFile });
      if (typeof stored["tls.key"] === "string") accessSync(stored["tls.key"], constants.R_OK);
      if (Object.keys(stored).length > 0) return stored;
    } catch {
      // Another user's node, or a leftover. Masters that require TLS will say so.
    }
  }
  return {};
}

/**
 * Copies a worker's files from beside its cache to a better place, and returns the configuration with the copies. The
 * originals stay, because other workers and programs may use them.
 */
export function withLastingFiles(config: Config, configFile: string | undefined): Config {
  const from = filesBesideRole(config, "worker");
  if (!fileNames.every((name) => config[`tls.${name}`] === from[name] && existsSync(from[name]))) return config;
  // A master's journal is on a disk that lasts, and its key is not copied.
  if (hasRecord(config["master.dir"]) && filesBesideRole(config, "master").key === from.key) return config;
  const to = bestPlace(workerPlaces(config, configFile));
  if (to === undefined || to.key === from.key) return config;
  try {
    makeKeyDirectory(to.key);
    writeJoinRecord(to.certificate, readJoinRecord(from.certificate));
    for (const name of fileNames)
      replaceFile(to[name], readFileSync(from[name], "utf8"), name === "key" ? 0o600 : 0o644);
  } catch {
    // A full disk must not stop a worker that has its key. The next start tries again.
    return config;
  }
  return { ...config, "tls.ca": to.ca, "tls.certificate": to.certificate, "tls.key": to.key };
}

/** Records the TLS settings of a role that has started. Throws if none of its directories can be written. */
export function rememberTls(config: Config, role: Role): void {
  const tls = tlsOf(config);
  // A node that has never had a TLS setting gets no file.
  if (tls === undefined && config["tls.mode"] !== "off" && !directoriesOf(config, role).some(hasRecord)) return;
  const files =
    tls === undefined || [tls.ca, tls.certificate, tls.key].some(isPemText)
      ? undefined
      : { ca: resolve(tls.ca), certificate: resolve(tls.certificate), key: resolve(tls.key) };
  const text = `${JSON.stringify({ isOn: tls !== undefined, files, serverName: tls?.serverName })}\n`;
  const directories = directoriesOf(config, role);
  const errors = directories.flatMap((directory) => {
    try {
      const path = join(directory, tlsRecordName);
      // An unchanged record needs no space on a full disk.
      if (!hasRecord(directory) || readFileSync(path, "utf8") !== text) replaceFile(path, text, 0o600);
      return [];
    } catch (error) {
      return [error as Error];
    }
  });
  // A worker runs with some failed drives.
  if (errors[0] !== undefined && errors.length === directories.length) throw errors[0];
}

/** Whether the master of this directory had TLS on at its last start. */
export function hasUsedTls(directory: string): boolean {
  return hasRecord(directory) && readRecord(join(directory, tlsRecordName)).isOn;
}

/** Makes a master refuse to start on this directory without TLS settings, or `tls.mode: off`. */
export function requireTls(directory: string): void {
  if (!hasUsedTls(directory)) replaceFile(join(directory, tlsRecordName), `${JSON.stringify({ isOn: true })}\n`, 0o600);
}

/** Whether the certificate came from an invitation. One that was stored without a record is known by its path. */
export function isJoined(config: Config, role: Role): boolean {
  const certificate = config["tls.certificate"];
  if (certificate === undefined) return false;
  return existsSync(joinRecordPath(certificate)) || resolve(certificate) === filesBesideRole(config, role).certificate;
}

export function readJoinRecord(certificate: string): JoinRecord {
  const path = joinRecordPath(certificate);
  const { masters, tokens } = existsSync(path) ? readJson(path) : {};
  return { masters: textsIn(masters), tokens: textsIn(tokens) };
}

export function writeJoinRecord(certificate: string, record: JoinRecord): void {
  replaceFile(joinRecordPath(certificate), `${JSON.stringify(record)}\n`, 0o644);
}

function joinRecordPath(certificate: string): string {
  return `${certificate}.join.json`;
}

function directoriesOf(config: Config, role: Role): readonly string[] {
  return role === "master" ? [config["master.dir"]] : config["worker.dirs"].map(({ path }) => path);
}

function filesBesideRole(config: Config, role: Role): Files {
  return filesBeside(directoriesOf(config, role)[0] ?? "");
}

function placesOf(config: Config, role: Role, configFile: string | undefined): Files[] {
  return role === "master" ? [filesBesideRole(config, role)] : workerPlaces(config, configFile);
}

function hasJoined({ certificate, key }: Files): boolean {
  return [certificate, key, joinRecordPath(certificate)].some((path) => existsSync(path));
}

function hasRecord(directory: string): boolean {
  return existsSync(join(directory, tlsRecordName));
}

/** If the directories disagree, TLS is on. */
function recordOf(config: Config, role: Role): TlsRecord | undefined {
  const paths = directoriesOf(config, role)
    .filter(hasRecord)
    .map((directory) => join(directory, tlsRecordName));
  const records = paths.map(readRecord);
  return records.find(({ isOn }) => isOn) ?? records[0];
}

function readRecord(path: string): TlsRecord {
  const { isOn, files, serverName } = readJson(path);
  const { ca, certificate, key } = (files ?? {}) as Partial<Record<keyof Files, unknown>>;
  const hasFiles = typeof ca === "string" && typeof certificate === "string" && typeof key === "string";
  return {
    isOn: isOn !== false,
    ...(hasFiles ? { files: { ca, certificate, key } } : {}),
    serverName: typeof serverName === "string" ? serverName : undefined,
  };
}

/** Damaged content reads as an empty object, which for a TLS record means "on, with unknown files". */
function readJson(path: string): Readonly<Record<string, unknown>> {
  const bytes = readFileSync(path);
  try {
    return { ...(JSON.parse(decodeTextFile(bytes, path)) as object) };
  } catch {
    return {};
  }
}

function textsIn(value: unknown): string[] {
  return Array.isArray(value) ? value.map(String) : [];
}

function settingsOf({ ca, certificate, key }: Files, serverName: string | undefined): StoredSettings {
  return {
    "tls.ca": ca,
    "tls.certificate": certificate,
    "tls.key": key,
    "tls.serverName": serverName,
    ...mastersOf(certificate),
  };
}

function mastersOf(certificate: string): StoredSettings {
  const { masters } = readJoinRecord(certificate);
  return masters.length === 0 ? {} : { "worker.masters": masters };
}
