/**
 * `--join TOKEN`: obtains this machine's certificate from `headpond certs invite`, and saves it at the paths of the
 * `tls` settings. A new token replaces an existing certificate. A redeemed one is skipped, so it can stay in a service
 * file.
 */

import type { X509Certificate } from "node:crypto";
import { existsSync } from "node:fs";
import type { Config } from "../../base/config.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { orUndefined } from "../../base/lenient.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { certificatesIn, holderOf } from "../../io/tls/certificates.ts";
import { applyFor, bareToken, readToken } from "../../io/tls/invitation.ts";
import { isPemText, readPem } from "../../io/tls/pem-file.ts";
import { makeKeyDirectory, replaceFile, writePair } from "../../server/certificate-files.ts";
import { journalDirectory } from "../../server/master-directory.ts";
import { isJoined, type Role, readJoinRecord, writeJoinRecord } from "../../server/stored-tls.ts";
import { tlsOf } from "../../server/tls-settings.ts";
import { namesOfThisMachine } from "../core/machine-names.ts";

export type Joined = {
  /** The masters that the token names. */
  readonly masters: readonly string[];
  readonly warnings: readonly string[];
};

const tokensRememberedMax = 100;

/** Throws `invalid` for a damaged token, or the inviter's error unless the machine has a valid certificate. */
export async function joinByToken(config: Config, role: Role, word: string, nowMs: number): Promise<Joined> {
  const token = readToken(word);
  const { masters } = token;
  const tls = tlsOf(config);
  if (tls === undefined) return { masters, warnings: ["the token of --join was not used, because tls.mode is off"] };
  const { ca, certificate, key } = tls;
  if ([ca, certificate, key].some(isPemText)) {
    throw new HeadpondError("invalid", "--join writes tls.ca, tls.certificate and tls.key: set them to paths");
  }
  const current = [ca, certificate, key].every((path) => existsSync(path)) ? certificateAt(certificate) : undefined;
  const before = readJoinRecord(certificate);
  const hash = digestHex("sha256", bareToken(word));
  if (current !== undefined && before.tokens.includes(hash)) return { masters, warnings: [] };
  // A master on this machine may use the same files, and must not be left with a worker certificate.
  const isShared =
    current !== undefined &&
    holderOf(current).limitedTo === undefined &&
    existsSync(journalDirectory(config["master.dir"]));
  const advertised = [config[`${role}.advertise`] ?? [], role === "worker" ? config["worker.cards"] : []].flat();
  const names = [...new Set([...advertised, ...namesOfThisMachine()])];
  for (const path of [ca, certificate, key]) makeKeyDirectory(path);
  let admitted: Awaited<ReturnType<typeof applyFor>>;
  try {
    admitted = await applyFor(token, names, { role: isShared ? "master" : role });
  } catch (error) {
    // A used token may still be in a service file, and not every release recorded it.
    if (current === undefined || current.validToDate.getTime() <= nowMs) throw error;
    const reason = toHeadpondError(error).message;
    if (before.masters.length === 0 && isJoined(config, role)) writeJoinRecord(certificate, { ...before, masters });
    return { masters, warnings: [`the token of --join was not redeemed, so ${certificate} stays in use: ${reason}`] };
  }
  replaceFile(ca, admitted.ca, 0o644);
  writePair({ certificate, key }, admitted);
  writeJoinRecord(certificate, {
    masters: masters.length > 0 ? masters : before.masters,
    tokens: [...before.tokens, hash].slice(-tokensRememberedMax),
  });
  return { masters, warnings: [] };
}

/** Undefined if the file is damaged, which a token repairs. */
function certificateAt(path: string): X509Certificate | undefined {
  return orUndefined(() => certificatesIn(path, readPem(path))[0]);
}
