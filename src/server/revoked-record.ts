/** `revoked.json`: the revoked certificates that a node knows, so that it refuses them from its start (docs/formats/tls.md). */

import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { Compile } from "typebox/schema";
import type { Config } from "../base/config.ts";
import { orUndefined, parseJson } from "../base/lenient.ts";
import { Type } from "../base/schema.ts";
import type { RevokedCertificate } from "../io/tls/revoked-certificates.ts";
import { RevokedCertificateSchema } from "../rpc/certificate-schemas.ts";
import { replaceFile } from "./certificate-files.ts";
import type { Runtime } from "./serve.ts";
import { isJoined, type Role } from "./stored-tls.ts";

export const revokedRecordName = "revoked.json";

type Parts = Pick<Runtime, "network" | "clock" | "logger">;

/** Call before the role listens. The masters replace what a damaged file has lost. */
export function loadRevoked(config: Config, role: Role, { network, clock, logger }: Parts): void {
  for (const path of pathsOf(config, role).filter((each) => existsSync(each))) {
    const record = orUndefined(() => parseJson(readFileSync(path, "utf8")));
    if (Compile(Type.Object({ revoked: Type.Array(RevokedCertificateSchema) })).Check(record))
      network.tls?.revoked.add(unexpired(record.revoked, clock.wallMs()));
    else logger.warn("the list of revoked certificates is damaged: the masters will send it again", { path });
  }
}

/** Call once the role has locked its directories. */
export function saveRevoked(config: Config, role: Role, { network, clock, logger }: Parts): void {
  const revoked = network.tls?.revoked;
  if (revoked === undefined) return;
  const save = (): void => {
    const text = `${JSON.stringify({ revoked: unexpired(revoked.all, clock.wallMs()) })}\n`;
    for (const path of pathsOf(config, role)) {
      try {
        replaceFile(path, text, 0o600);
      } catch (error) {
        logger.error("could not store the revoked certificates", { path, error: (error as Error).message });
      }
    }
  };
  if (revoked.all.length > 0) save();
  revoked.onChange(save);
}

function unexpired(entries: readonly RevokedCertificate[], nowMs: number): RevokedCertificate[] {
  return entries.filter(({ expiresMs = Number.POSITIVE_INFINITY }) => expiresMs > nowMs);
}

function pathsOf(config: Config, role: Role): string[] {
  const directories = role === "master" ? [config["master.dir"]] : config["worker.dirs"].map(({ path }) => path);
  // A restore replaces those directories, and a cloud erases them.
  if (isJoined(config, role)) directories.push(dirname(config["tls.certificate"] ?? ""));
  return directories.map((directory) => join(directory, revokedRecordName));
}
