/**
 * Enrols a new machine with a one-time token. The holder of the CA key creates the token and waits. The machine
 * generates a private key, which never leaves it, and receives a certificate for it.
 *
 * The token contains the inviter's address, its certificate fingerprint and a secret, which authenticates both sides.
 * The protocol is one line of JSON in each direction, over TLS.
 */

import { randomBytes, timingSafeEqual } from "node:crypto";
import tls from "node:tls";
import { type Address, formatAddress, parseAddress } from "../../base/address.ts";
import { errorFromDocument, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import { boundAddress, listenOn } from "../tcp-network.ts";
import { clientKeyExchange } from "./key-exchange.ts";
import { newKeyPair } from "./key-pair.ts";

export type Token = {
  readonly inviter: Address;
  /** SHA-256 of the inviter's certificate. */
  readonly fingerprint: string;
  readonly secret: string;
  /** `host:port` of the cluster's masters; may be empty. */
  readonly masters: readonly string[];
};

export type Applicant = {
  readonly publicKey: string;
  readonly names: readonly string[];
  readonly role: "master" | "worker";
};
export type Admitted = { readonly ca: string; readonly certificate: string };

const prefix = "hp1.";
const lineBytesMax = 64 * 1024;
/** The invitation is cancelled after this many wrong secrets. */
const wrongSecretsMax = 10;
const answerTimeoutMs = 10_000;

/** Distinguishes a token from a master's address. */
export function isToken(word: string): boolean {
  return bareToken(word).startsWith(prefix);
}

/** Removes what `$(cat FILE)` leaves of a file from Windows: line endings and the byte order mark of UTF-8 or UTF-16. */
export function bareToken(word: string): string {
  return word.replace(/[\s\uFFFD]/g, "").replaceAll("\0", "");
}

/** Throws `invalid` without quoting the token. */
export function readToken(word: string): Token {
  try {
    const [inviter, fingerprint, secret, masters] = JSON.parse(
      Buffer.from(bareToken(word).slice(prefix.length), "base64url").toString(),
    ) as [string, string, string, string[]];
    return { inviter: parseAddress(inviter), fingerprint, secret, masters: masters.map(String) };
  } catch {
    throw new HeadpondError("invalid", "the token is damaged: copy it whole, as `headpond certs invite` printed it");
  }
}

function writeToken({ inviter, fingerprint, secret, masters }: Token): string {
  const text = JSON.stringify([formatAddress(inviter), fingerprint, secret, masters]);
  return prefix + Buffer.from(text).toString("base64url");
}

export type InvitationOptions = {
  readonly listen: Address;
  /** The host by which the new machine reaches this one. */
  readonly advertisedHost: string;
  /** A certificate for this invitation only, not one of the cluster's. */
  readonly certificate: string;
  readonly key: string;
  readonly masters: readonly string[];
  readonly admit: (applicant: Applicant) => Promise<Admitted>;
  readonly clock: Clock;
};

export class Invitation {
  readonly token: string;
  /** Resolves when the machine has its certificate; rejects with `denied` after too many wrong secrets. */
  readonly used: Promise<void>;
  readonly #server: tls.Server;
  readonly #sockets = new Set<tls.TLSSocket>();

  private constructor(token: string, server: tls.Server, used: Promise<void>) {
    this.token = token;
    this.used = used;
    this.#server = server;
    server.on("secureConnection", (socket) => {
      this.#sockets.add(socket);
      socket.once("close", () => this.#sockets.delete(socket));
    });
  }

  static async open(options: InvitationOptions): Promise<Invitation> {
    const { listen, advertisedHost, certificate, key, masters, admit, clock } = options;
    const secret = randomBytes(24).toString("base64url");
    const used = Promise.withResolvers<void>();
    // Callers need not await `used`.
    used.promise.catch(() => {});
    let wrongSecrets = 0;
    let isTaken = false;
    const server = tls.createServer({
      cert: certificate,
      key,
      minVersion: "TLSv1.3",
      handshakeTimeout: answerTimeoutMs,
    });
    const answer = async (line: string): Promise<unknown> => {
      const asked = JSON.parse(line) as Partial<Applicant> & { readonly secret?: unknown };
      if (!isSame(String(asked.secret), secret)) {
        wrongSecrets++;
        if (wrongSecrets >= wrongSecretsMax)
          used.reject(
            new HeadpondError(
              "denied",
              `the invitation was cancelled after ${wrongSecrets} attempts with a wrong token`,
            ),
          );
        throw new HeadpondError(
          "unauthenticated",
          "the token does not match this invitation: create a new one with `headpond certs invite`",
        );
      }
      // The handshake finished after the invitation was closed.
      if (!server.listening)
        throw new HeadpondError("unauthenticated", "the token is void: create a new one with `headpond certs invite`");
      if (isTaken || wrongSecrets >= wrongSecretsMax) {
        throw new HeadpondError(
          "unauthenticated",
          "the token was used before: create a new one with `headpond certs invite`",
        );
      }
      isTaken = true;
      try {
        const names = Array.isArray(asked.names) ? asked.names.map(String) : [];
        const role = asked.role === "master" ? "master" : "worker";
        return await admit({ publicKey: String(asked.publicKey), names, role });
      } catch (error) {
        isTaken = false;
        throw error;
      }
    };
    // Node leaves the socket open after a handshake timeout.
    server.on("tlsClientError", (_error, socket) => void socket.destroy());
    server.on("secureConnection", (socket) => {
      const timer = clock.timer(answerTimeoutMs, () => socket.destroy());
      socket.once("close", () => timer.clear());
      socket.on("error", () => {});
      readLine(socket)
        .then(answer)
        .then(
          (admitted) => socket.end(`${JSON.stringify(admitted)}\n`, () => used.resolve()),
          (error: unknown) => socket.end(`${JSON.stringify({ error: toHeadpondError(error) })}\n`),
        );
    });
    await listenOn(server, listen);
    const fingerprint = fingerprintOf(certificate);
    const inviter = { host: advertisedHost, port: boundAddress(server).port };
    return new Invitation(writeToken({ inviter, fingerprint, secret, masters }), server, used.promise);
  }

  /** Cancels the invitation, whether used or not. */
  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroySoon();
  }
}

/**
 * Generates a key and redeems the token for a certificate. Throws the inviter's error, `unauthenticated` or
 * `unavailable`.
 */
export async function applyFor(
  { inviter, fingerprint, secret }: Token,
  names: readonly string[],
  {
    role = "worker",
    timeoutMs = answerTimeoutMs,
  }: { readonly role?: Applicant["role"]; readonly timeoutMs?: number } = {},
): Promise<Admitted & { readonly key: string }> {
  const where = formatAddress(inviter);
  const { publicKey, key } = newKeyPair();
  // The inviter is verified by fingerprint below, not by a CA.
  const socket = tls.connect({
    ...inviter,
    ...clientKeyExchange,
    rejectUnauthorized: false,
    minVersion: "TLSv1.3",
    timeout: timeoutMs,
  });
  // Also covers the wait for the response.
  socket.once("timeout", () => socket.destroy(new Error(`no answer within ${timeoutMs} ms`)));
  try {
    await new Promise<void>((resolve, reject) => {
      socket.once("secureConnect", resolve);
      socket.once("error", reject);
    });
    if (socket.getPeerX509Certificate()?.fingerprint256 !== fingerprint) {
      throw new HeadpondError(
        "unauthenticated",
        `${where} did not create this token: its certificate does not match, so the secret was not sent`,
      );
    }
    socket.write(`${JSON.stringify({ secret, publicKey, names, role })}\n`);
    const answer = JSON.parse(await readLine(socket)) as Partial<Admitted> & { readonly error?: unknown };
    if (answer.error !== undefined) throw errorFromDocument(answer.error);
    return { ca: String(answer.ca), certificate: String(answer.certificate), key };
  } catch (error) {
    if (error instanceof HeadpondError) throw error;
    const message = `${where}, which made the token, cannot be asked: ${(error as Error).message}. Does \`headpond certs invite\` still wait there?`;
    throw new HeadpondError("unavailable", message, { cause: error });
  } finally {
    socket.destroy();
  }
}

function fingerprintOf(certificate: string): string {
  const { X509Certificate } = process.getBuiltinModule("node:crypto");
  return new X509Certificate(certificate).fingerprint256;
}

function isSame(a: string, b: string): boolean {
  const first = Buffer.from(a);
  const second = Buffer.from(b);
  return first.length === second.length && timingSafeEqual(first, second);
}

async function readLine(socket: tls.TLSSocket): Promise<string> {
  let text = "";
  return new Promise((resolve, reject) => {
    socket.on("data", (chunk: Buffer) => {
      text += chunk.toString("latin1");
      if (text.endsWith("\n")) resolve(Buffer.from(text, "latin1").toString());
      else if (text.length > lineBytesMax) socket.destroy(new Error("the message is too long"));
    });
    socket.once("error", reject);
    socket.once("close", () => reject(new Error("it hung up")));
  });
}
