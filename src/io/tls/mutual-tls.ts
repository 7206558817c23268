/**
 * One process's mutual TLS configuration: its certificate, the CAs that it trusts, and whether it still allows plain
 * text. `TcpNetwork`, `HttpClient` and `HttpServer` consult it for each new connection, and it ends established
 * connections whose CA is removed or whose certificate expires or is revoked.
 *
 * Changed files are reloaded, so renewal needs no restart. If certificate and key do not match, as when only one has
 * been written yet, the previous pair stays in use.
 */

import type { X509Certificate } from "node:crypto";
import { statSync } from "node:fs";
import net from "node:net";
import type tls from "node:tls";
import { type Address, formatAddress } from "../../base/address.ts";
import { present } from "../../base/assert.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import { type Logger, silentLogger } from "../logger.ts";
import { certificatesIn, holderOf, trustAnchors } from "./certificates.ts";
import { overdueMs, renewalDueMs } from "./expiry.ts";
import { clientKeyExchange } from "./key-exchange.ts";
import type { PeerCertificate, SecureDial, TlsMode, TlsOptions } from "./options.ts";
import { isPemText, readPem } from "./pem-file.ts";
import { explained, speaksNoTls } from "./reasons.ts";
import { RevokedCertificates, revokedError } from "./revoked-certificates.ts";
import { TrustWatch } from "./trust-watch.ts";

export type MutualTlsOptions = TlsOptions & {
  readonly clock: Clock;
  readonly logger?: Logger;
  /** Time between checks of the files and of open connections. */
  readonly checkEveryMs?: number;
};

export type Identity = {
  readonly ca: string;
  /** `ca` in the form that OpenSSL needs. */
  readonly anchors: string;
  readonly cert: string;
  readonly key: string;
  readonly holder: PeerCertificate;
  /** The earliest expiry among the certificates, in ms since 1970. */
  readonly expiresMs: number;
  /** From this time on, the coming expiry is a problem. */
  readonly overdueMs: number;
  /** A CA expires first, so renewing this process's certificate does not help. */
  readonly expiresWithCa: boolean;
  readonly renewalDueMs: number;
};

const checkEveryMsDefault = 5000;
/** How long a peer without TLS is dialled directly in plain text. */
const plainMs = 2000;
const plainPeersMax = 10_000;

export class MutualTls {
  readonly mode: TlsMode;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly revoked = new RevokedCertificates();
  /** Why a due automatic renewal fails, with the remedy. Set by the code that renews. */
  renewalProblem: string | undefined;
  readonly #options: MutualTlsOptions;
  readonly #trust: TrustWatch;
  /** By address. Used only in mode `accept`. */
  readonly #plainUntilMs = new Map<string, number>();
  #identity: Identity;
  #context: tls.SecureContext | undefined;
  /** Stamps of the files that are in use, and of those that could not be loaded. */
  #stamp: string;
  #failedStamp: string | undefined;
  #checkedMs: number;
  /** Incremented when the certificates change. */
  #version = 1;

  /** Throws `invalid`, which names the file and what is wrong with it. */
  constructor(options: MutualTlsOptions) {
    this.mode = options.mode ?? "require";
    this.clock = options.clock;
    this.logger = options.logger ?? silentLogger;
    this.#options = options;
    this.#stamp = this.#stampNow();
    this.#checkedMs = this.clock.monotonicMs();
    this.#identity = readIdentity(options);
    this.#trust = new TrustWatch({
      clock: this.clock,
      logger: this.logger,
      checkEveryMs: options.checkEveryMs ?? checkEveryMsDefault,
      revoked: this.revoked,
      current: () => {
        this.reload();
        return this.#identity;
      },
    });
  }

  /**
   * For a client without a certificate, which reaches another cluster under any name, such as a load balancer's. It
   * accepts every server certificate of `ca`, or only those with `serverName`.
   */
  static trusting(options: Pick<MutualTlsOptions, "ca" | "serverName" | "clock" | "logger">): MutualTls {
    return new MutualTls({ ...options, isTrustOnly: true });
  }

  /** The options for creating an equal instance in another thread. */
  get options(): TlsOptions {
    const { ca, certificate, key, serverName, mode, isTrustOnly } = this.#options;
    return { ca, certificate, key, serverName, mode: mode ?? this.mode, ...(isTrustOnly === true && { isTrustOnly }) };
  }

  /** The current certificates, reloaded if the files have changed. */
  identity(): Identity & { readonly version: number } {
    this.#refresh();
    return { ...this.#identity, version: this.#version };
  }

  /** Loads the files now if they have changed. */
  reload(): void {
    this.#checkedMs = this.clock.monotonicMs();
    let stamp = "";
    try {
      stamp = this.#stampNow();
      if (stamp === this.#stamp) return;
      this.#use(readIdentity(this.#options));
      this.#stamp = stamp;
    } catch (error) {
      this.#reloadAuthorities();
      if (stamp === this.#failedStamp) return;
      this.#failedStamp = stamp;
      this.logger.warn("the new certificate cannot be used: the previous one stays in use", { error });
    }
  }

  /** Ends a `net.Socket` that has completed its handshake as soon as it is no longer trusted. */
  watch(socket: object): void {
    this.#trust.add(socket as net.Socket, this.#identity.expiresMs);
  }

  /** If this process's certificate has expired: a message with the remedy. */
  expired(): string | undefined {
    return this.identity().expiresMs <= this.clock.wallMs() ? this.problem() : undefined;
  }

  /** If this process's certificate has expired, expires soon or cannot be renewed: a message with the remedy. */
  problem(): string | undefined {
    const { expiresMs, overdueMs: fromMs, expiresWithCa } = this.identity();
    const nowMs = this.clock.wallMs();
    if (nowMs <= fromMs && this.renewalProblem === undefined) return undefined;
    const when = `${expiresMs <= nowMs ? "expired" : "expires"} at ${new Date(expiresMs).toISOString()}`;
    if (expiresWithCa) return `the certificate of the CA ${when}: replace the CA (docs/reference/tls.md)`;
    const remedy = "renew it with `headpond certs issue` or `headpond certs invite`";
    return `the TLS certificate ${when}: ${this.renewalProblem ?? remedy}`;
  }

  /**
   * Connects to a cluster node through `attempt`, which gets TLS options, or undefined for plain text. Throws
   * `unauthenticated` if either side rejects the other's certificate.
   */
  async reach<T>(address: Address, attempt: (options: SecureDial | undefined) => Promise<T>): Promise<T> {
    const name = formatAddress(address);
    if (this.#isPlain(name)) return attempt(undefined);
    try {
      return await attempt(this.#clientOptions(address.host));
    } catch (error) {
      const cause = isHeadpondError(error) && error.cause !== undefined ? error.cause : error;
      if (this.mode !== "accept" || !speaksNoTls(cause)) throw explained(cause, address) ?? error;
      const connection = await attempt(undefined);
      if (this.#plainUntilMs.size >= plainPeersMax) this.#plainUntilMs.clear();
      this.#plainUntilMs.set(name, this.clock.monotonicMs() + plainMs);
      return connection;
    }
  }

  /** A peer that just used plain text has restarted with TLS required; the next connection will use TLS. */
  refusedPlain(address: Address, refusal: HeadpondError): HeadpondError {
    if (!this.#plainUntilMs.delete(formatAddress(address))) return refusal;
    return new HeadpondError("unavailable", `${formatAddress(address)} has turned TLS on just now`, { cause: refusal });
  }

  #clientOptions(host: string): SecureDial {
    this.#refresh();
    const { checkServerIdentity } = process.getBuiltinModule("node:tls");
    this.#context ??= contextOf(this.#identity);
    const { serverName, isTrustOnly } = this.#options;
    return {
      secureContext: this.#context,
      // SNI does not allow an IP address, but it is still verified.
      ...(net.isIP(host) === 0 ? { servername: host } : {}),
      checkServerIdentity: (_name, shown) => {
        const seen = shown as tls.PeerCertificate;
        if (this.revoked.has(seen.raw.toString("base64"))) return revokedError(`the certificate of ${host}`);
        if (isTrustOnly === true) return serverName === undefined ? undefined : checkServerIdentity(serverName, seen);
        const isOfCluster = serverName !== undefined && checkServerIdentity(serverName, seen) === undefined;
        return isOfCluster ? undefined : checkServerIdentity(host, seen);
      },
    };
  }

  #isPlain(name: string): boolean {
    const untilMs = this.#plainUntilMs.get(name);
    if (untilMs === undefined) return false;
    if (this.clock.monotonicMs() < untilMs) return true;
    this.#plainUntilMs.delete(name);
    return false;
  }

  #refresh(): void {
    const { checkEveryMs = checkEveryMsDefault } = this.#options;
    if (this.clock.monotonicMs() - this.#checkedMs >= checkEveryMs) this.reload();
  }

  /** Throws for input that OpenSSL rejects, such as a half-written chain, before any listener can use it. */
  #use(identity: Identity): void {
    this.#context = contextOf(identity);
    this.#identity = identity;
    this.#version++;
    this.logger.info("the certificate was read again", { expires: new Date(identity.expiresMs) });
  }

  /** Removing a CA takes effect even while the certificate or key is unusable. */
  #reloadAuthorities(): void {
    const { cert: certificate, key, ca: previous } = this.#identity;
    try {
      const identity = readIdentity({ ca: this.#options.ca, ...(certificate !== "" && { certificate, key }) });
      if (identity.ca !== previous) this.#use(identity);
    } catch {
      // The CA file is the unusable one, which `reload` reports.
    }
  }

  /** Changes whenever a file is written or replaced. */
  #stampNow(): string {
    const { ca, certificate, key } = this.#options;
    return [ca, certificate, key]
      .filter((source): source is string => source !== undefined && !isPemText(source))
      .map((path) => {
        const { ino, size, mtimeMs } = statSync(path, { throwIfNoEntry: false }) ?? {};
        return `${ino} ${size} ${mtimeMs}`;
      })
      .join();
  }
}

function contextOf({ anchors, cert, key }: Identity): tls.SecureContext {
  return process
    .getBuiltinModule("node:tls")
    .createSecureContext({ ca: anchors, cert, key, minVersion: "TLSv1.2", ...clientKeyExchange });
}

function readIdentity(options: Pick<TlsOptions, "ca" | "certificate" | "key" | "isTrustOnly">): Identity {
  if (options.certificate === undefined && options.key === undefined)
    return withoutCertificate(options.isTrustOnly === true ? "option ca" : "tls.ca", read("ca", options.ca));
  if (options.certificate === undefined || options.key === undefined)
    throw new HeadpondError("invalid", "tls.certificate and tls.key go together: set both, or neither");
  const { createPrivateKey } = process.getBuiltinModule("node:crypto");
  const ca = read("ca", options.ca);
  const cert = read("certificate", options.certificate);
  const key = read("key", options.key);
  const authorities = certificatesIn("tls.ca", ca);
  const chain = certificatesIn("tls.certificate", cert);
  const own = present(chain[0], "a certificate");
  let isPair: boolean;
  try {
    isPair = own.checkPrivateKey(createPrivateKey(key));
  } catch (error) {
    throw new HeadpondError("invalid", "tls.key has no key that can be read: it must be PEM, without a passphrase", {
      cause: error,
    });
  }
  if (!isPair) throw new HeadpondError("invalid", "tls.key is not the key of tls.certificate: use a matching pair");
  // Ignore the expiry of trusted CAs that did not issue this chain, such as the previous one. Of a CA that was extended,
  // the newest certificate counts.
  const issuers = authorities.filter((authority) => chain.some((link) => link.checkIssued(authority)));
  const newest = issuers.toSorted(byExpiry).slice(-1);
  const first = present([...newest, ...chain].toSorted(byExpiry)[0], "a certificate");
  return {
    ca,
    anchors: trustAnchors(authorities),
    cert,
    key,
    holder: holderOf(own),
    expiresMs: first.validToDate.getTime(),
    overdueMs: overdueMs(first),
    expiresWithCa: first !== own,
    renewalDueMs: renewalDueMs(own),
  };
}

function withoutCertificate(name: string, ca: string): Identity {
  const never = Number.POSITIVE_INFINITY;
  const anchors = trustAnchors(certificatesIn(name, ca));
  const times = { expiresMs: never, overdueMs: never, renewalDueMs: never, expiresWithCa: false };
  return { ca, anchors, cert: "", key: "", holder: { name: "", isNode: false }, ...times };
}

function byExpiry(one: X509Certificate, other: X509Certificate): number {
  return one.validToDate.getTime() - other.validToDate.getTime();
}

function read(name: string, source: string): string {
  try {
    return readPem(source);
  } catch (error) {
    throw new HeadpondError("invalid", `tls.${name}: ${(error as Error).message}`, { cause: error });
  }
}
