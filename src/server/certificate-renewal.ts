/**
 * Keeps a running node's certificate valid. It logs a coming or past expiry, and a joined node asks the masters to
 * renew its certificate after two thirds of its lifetime. The private key stays the same and never leaves the node, so
 * a renewal is one atomic file replacement. A master signs if it has the CA key.
 */

import { existsSync } from "node:fs";
import { dirname, join } from "node:path";
import { parseAddress } from "../base/address.ts";
import { present } from "../base/assert.ts";
import type { Config } from "../base/config.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import { dayMs } from "../base/units.ts";
import { certificatesIn } from "../io/tls/certificates.ts";
import type { MutualTls } from "../io/tls/mutual-tls.ts";
import { isPemText } from "../io/tls/pem-file.ts";
import { RpcClient } from "../rpc/client.ts";
import { masterService } from "../rpc/master-service.ts";
import { readText, replaceFile } from "./certificate-files.ts";
import type { Runtime } from "./serve.ts";
import { version } from "./version.ts";

export type CertificateRenewalOptions = Pick<Runtime, "clock" | "logger" | "network"> & {
  readonly tls: MutualTls;
  /** The masters to ask, which name the others. Undefined if the operator renews the certificate. */
  readonly masters: readonly string[] | undefined;
};

type Failure = { readonly address: string; readonly error: HeadpondError };

const checkEveryMs = 5000;
/** A failed renewal is retried after a tenth of the remaining validity, but at least this often. */
const retryMsMax = 600_000;
const askTimeoutMs = 5000;
const { methods } = masterService;

export class CertificateRenewal {
  readonly #options: CertificateRenewalOptions;
  readonly #closing = new AbortController();
  #running: Promise<void> = Promise.resolve();
  /** Wall times of the next renewal attempt, and of the next test that a later renewal would succeed. */
  #attemptMs = 0;
  #dryRunMs = 0;
  #logged: { readonly problem: string; readonly atMs: number } | undefined;

  constructor(options: CertificateRenewalOptions) {
    this.#options = options;
  }

  start(): void {
    const { signal } = this.#closing;
    this.#running = (async () => {
      while (!signal.aborted) {
        await this.check();
        await this.#options.clock.sleep(checkEveryMs, signal).catch(() => {});
      }
    })();
  }

  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("cancelled", "this node is closing"));
    await this.#running;
  }

  /** Renews if it is due, and logs any problem. Never rejects. */
  async check(): Promise<void> {
    const { tls, clock, masters } = this.#options;
    const nowMs = clock.wallMs();
    const { renewalDueMs, expiresMs } = tls.identity();
    const isDue = nowMs >= renewalDueMs && nowMs < expiresMs;
    // An expired certificate cannot authenticate a renewal: it needs a new invitation.
    if (!isDue) tls.renewalProblem = undefined;
    if (masters !== undefined && isDue && nowMs >= this.#attemptMs) {
      this.#attemptMs = nowMs + Math.min(retryMsMax, (expiresMs - nowMs) / 10);
      tls.renewalProblem = renewalProblem(await this.#renew(masters, false));
    } else if (masters !== undefined && nowMs < renewalDueMs && nowMs >= this.#dryRunMs) {
      const failures = await this.#renew(masters, true);
      // Masters that are still starting say nothing about a renewal months from now.
      const isUnknown = failures.some(({ error }) => isHeadpondError(error, "unavailable", "timeout"));
      this.#dryRunMs = nowMs + (isUnknown ? retryMsMax : dayMs);
      const problem = isUnknown ? undefined : renewalProblem(failures);
      if (problem !== undefined)
        this.#warn(`the TLS certificate expires at ${new Date(expiresMs).toISOString()}: ${problem}`);
    }
    this.#logProblem(nowMs);
  }

  /** Asks one master after another. Returns no failures if one of them signs. */
  async #renew(seeds: readonly string[], isDryRun: boolean): Promise<Failure[]> {
    const masters = new Set(seeds);
    const failures: Failure[] = [];
    for (const address of masters) {
      try {
        const certificate = await this.#ask(address, isDryRun, (member) => masters.add(member));
        if (certificate !== undefined) this.#install(certificate);
        return [];
      } catch (error) {
        failures.push({ address, error: toHeadpondError(error) });
      }
    }
    return failures;
  }

  /** Uses a new connection, because the master renews the certificate of the handshake. */
  async #ask(address: string, isDryRun: boolean, onMember: (address: string) => void): Promise<string | undefined> {
    const { network, clock, logger } = this.#options;
    const self = { software: version, role: "client", name: "certificate renewal" };
    const client = new RpcClient({
      network,
      address: parseAddress(address),
      service: masterService,
      self,
      clock,
      logger,
    });
    const options = { timeoutMs: askTimeoutMs, signal: this.#closing.signal };
    try {
      const { members } = await client.call(methods.members, {}, options);
      // A single master may not know an address at which others reach it.
      if (members.length > 1) for (const member of members) onMember(member.address);
      return (await client.call(methods.renewCertificate, { isDryRun }, options)).certificate;
    } finally {
      await client.close();
    }
  }

  #install(renewed: string): void {
    const { tls, logger } = this.#options;
    const path = present(tls.options.certificate, "a node's certificate");
    const [before, ...chain] = certificatesIn(path, readText(path));
    const [after] = certificatesIn("the renewed certificate", renewed);
    // The files may have been replaced meanwhile.
    if (before === undefined || after?.publicKey.equals(before.publicKey) !== true) {
      throw new HeadpondError("invalid", `the renewed certificate is not for the key of ${path}`);
    }
    replaceFile(path, [after, ...chain].map(String).join(""), 0o644);
    tls.reload();
    logger.info("renewed the TLS certificate", { expires: after.validToDate });
  }

  /** Logs a problem when it changes, and again each day. */
  #logProblem(nowMs: number): void {
    const { tls, logger } = this.#options;
    const problem = tls.problem();
    if (problem === undefined || (problem === this.#logged?.problem && nowMs - this.#logged.atMs < dayMs)) return;
    this.#logged = { problem, atMs: nowMs };
    if (tls.expired() === undefined) this.#warn(problem);
    else logger.error(problem);
  }

  #warn(message: string): void {
    if (!this.#closing.signal.aborted) this.#options.logger.warn(message);
  }
}

/**
 * Returns a master's function that renews a certificate (DER in base64). It reads the CA key for each request, so the
 * key can be added or removed without a restart. Throws `not-found` or `denied` if `tls.caKey` cannot be read.
 */
export function certificateSigner(
  config: Pick<Config, "tls.caKey">,
  tls: MutualTls,
): (presented: string) => Promise<string> {
  const configured = config["tls.caKey"];
  if (configured !== undefined) readText(configured);
  const { ca } = tls.options;
  const keyFile = configured ?? (isPemText(ca) ? undefined : join(dirname(ca), "ca.key"));
  return async (presented) => {
    if (keyFile === undefined || !existsSync(keyFile))
      throw new HeadpondError("unsupported", "this master has no CA key");
    const { renew } = await import("../io/tls/authority.ts");
    const authority = { certificate: tls.identity().ca, key: readText(keyFile) };
    return renew(Buffer.from(presented, "base64"), authority, tls.clock.wallMs());
  };
}

function renewalProblem(failures: readonly Failure[]): string | undefined {
  if (failures.length === 0) return undefined;
  const reasons = failures.map(({ address, error }) => `${address}: ${error.message}`).join("; ");
  const remedy =
    "give a master the CA key (tls.caKey), or start this node with --join and a token from `headpond certs invite`";
  return `automatic renewal fails (${reasons}): ${remedy}`;
}
