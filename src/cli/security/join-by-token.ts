/**
 * `--join TOKEN`: obtains this machine's certificate from `headpond certs invite`, and saves it at the configured paths
 * or in `tls` beside the role's directory. Later starts find the files and do not redeem the token, so it can stay in a
 * service file.
 */

import { existsSync, mkdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { type Config, type LoadedConfig, withSettings } from "../../base/config.ts";
import { applyFor, readToken } from "../../io/tls/invitation.ts";
import { replaceFile, writePair } from "../core/certificate-files.ts";
import { namesOfThisMachine } from "../core/machine-names.ts";

export type Joined = {
  /** Includes the certificate, and the token's masters if the configuration names none. */
  readonly config: Config;
  readonly masters: readonly string[];
};

/** Throws the inviter's error, or `invalid` for a damaged token. */
export async function joinByToken(loaded: LoadedConfig, role: "master" | "worker", word: string): Promise<Joined> {
  const { config, sources } = loaded;
  const token = readToken(word);
  const own = role === "master" ? config["master.dir"] : (config["worker.dirs"][0]?.path ?? "");
  const beside = join(dirname(own), "tls");
  const ca = config["tls.ca"] ?? join(beside, "ca.pem");
  const certificate = config["tls.certificate"] ?? join(beside, "machine.pem");
  const key = config["tls.key"] ?? join(beside, "machine.key");
  if (!existsSync(certificate) || !existsSync(key)) {
    const advertised = config[`${role}.advertise`];
    const names = [...new Set([...(advertised === undefined ? [] : [advertised]), ...namesOfThisMachine()])];
    const admitted = await applyFor(token, names);
    for (const path of [ca, certificate, key]) mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    replaceFile(ca, admitted.ca, 0o644);
    writePair({ certificate, key }, admitted);
  }
  const asksToken = sources["worker.masters"] === "default" && token.masters.length > 0;
  const settings = {
    "tls.ca": ca,
    "tls.certificate": certificate,
    "tls.key": key,
    ...(asksToken ? { "worker.masters": token.masters } : {}),
  };
  return { config: withSettings(config, settings), masters: token.masters };
}
