/**
 * One process's mutual TLS configuration: its certificate, the CAs that it trusts, and whether it still allows plain
 * text. `TcpNetwork`, `HttpClient` and `HttpServer` consult it for each new connection; established connections are not
 * affected by changes.
 *
 * Changed files are reloaded, so renewal needs no restart. If certificate and key do not match, as when only one has
 * been written yet, the previous pair stays in use.
 */

import { readFileSync, statSync } from "node:fs";
import net from "node:net";
import type tls from "node:tls";
import { type Address, formatAddress } from "../../base/address.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import { type Logger, silentLogger } from "../logger.ts";
import { certificatesIn } from "./certificates.ts";
import type { SecureDial, TlsMode, TlsOptions } from "./options.ts";
import { explained, speaksNoTls } from "./reasons.ts";

export type MutualTlsOptions = TlsOptions & {
  readonly clock: Clock;
  readonly logger?: Logger;
  /** Minimum time between checks of the files, which happen when a connection is made. */
  readonly checkEveryMs?: number;
};

export type Identity = {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
  /** The earliest expiry among the certificates, in ms since 1970. */
  readonly expiresMs: number;
};

const checkEveryMsDefault = 5000;
/** How long a peer without TLS is dialled directly in plain text. */
const plainMs = 2000;
const plainPeersMax = 10_000;

export class MutualTls {
  readonly mode: TlsMode;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly #options: MutualTlsOptions;
  /** By address. Used only in mode `accept`. */
  readonly #plainUntilMs = new Map<string, number>();
  #identity: Identity;
  #context: tls.SecureContext | undefined;
  #stamp: string;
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
  }

  /** The options for creating an equal instance in another thread. */
  get options(): TlsOptions {
    const { ca, certificate, key, serverName, mode } = this.#options;
    return { ca, certificate, key, serverName, mode: mode ?? this.mode };
  }

  /** The current certificates, reloaded if the files have changed. */
  identity(): Identity & { readonly version: number } {
    this.#refresh();
    return { ...this.#identity, version: this.#version };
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
    const { serverName } = this.#options;
    return {
      secureContext: this.#context,
      // SNI does not allow an IP address, but it is still verified.
      ...(net.isIP(host) === 0 ? { servername: host } : {}),
      checkServerIdentity: (_name, shown) => {
        const seen = shown as tls.PeerCertificate;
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
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.#checkedMs < checkEveryMs) return;
    this.#checkedMs = nowMs;
    try {
      const stamp = this.#stampNow();
      if (stamp === this.#stamp) return;
      const identity = readIdentity(this.#options);
      // Throws for input that OpenSSL rejects, such as a half-written chain, before any listener can use it.
      this.#context = contextOf(identity);
      this.#identity = identity;
      this.#stamp = stamp;
      this.#version++;
      this.logger.info("the certificate was read again", { expires: new Date(this.#identity.expiresMs) });
    } catch (error) {
      this.logger.warn("the new certificate cannot be used: the previous one stays in use", { error });
    }
  }

  /** Changes whenever a file is written or replaced. */
  #stampNow(): string {
    const { ca, certificate, key } = this.#options;
    return [ca, certificate, key]
      .filter((source) => !isText(source))
      .map((path) => {
        const { ino, size, mtimeMs } = statSync(path, { throwIfNoEntry: false }) ?? {};
        return `${ino} ${size} ${mtimeMs}`;
      })
      .join();
  }
}

function contextOf({ ca, cert, key }: Identity): tls.SecureContext {
  return process.getBuiltinModule("node:tls").createSecureContext({ ca, cert, key, minVersion: "TLSv1.2" });
}

function readIdentity(options: MutualTlsOptions): Identity {
  const { createPrivateKey } = process.getBuiltinModule("node:crypto");
  const [ca, cert, key] = [read("ca", options.ca), read("certificate", options.certificate), read("key", options.key)];
  const authorities = certificatesIn("tls.ca", ca);
  const chain = certificatesIn("tls.certificate", cert);
  const [own] = chain;
  let isPair: boolean;
  try {
    isPair = own?.checkPrivateKey(createPrivateKey(key)) === true;
  } catch (error) {
    throw new HeadpondError("invalid", "tls.key has no key that can be read: it must be PEM, without a passphrase", {
      cause: error,
    });
  }
  if (!isPair) throw new HeadpondError("invalid", "tls.key is not the key of tls.certificate: use a matching pair");
  // Ignore the expiry of trusted CAs that did not issue this chain, such as the previous one.
  const concerned = [...chain, ...authorities.filter((authority) => chain.some((link) => link.checkIssued(authority)))];
  return { ca, cert, key, expiresMs: Math.min(...concerned.map(({ validToDate }) => validToDate.getTime())) };
}

function isText(source: string): boolean {
  return source.includes("-----BEGIN ");
}

function read(name: string, source: string): string {
  if (isText(source)) return source;
  try {
    return readFileSync(source, "utf8");
  } catch (error) {
    throw new HeadpondError("invalid", `tls.${name}: ${(error as Error).message}`, { cause: error });
  }
}
