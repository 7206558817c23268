/**
 * Sign-in sessions of the console. The cookie holds a random id instead of the token, because browsers also send it
 * to other servers on the same host. Sessions last at most until this master restarts.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { hostOf } from "../../base/status/node-names.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import type { RequestContext } from "../../rpc/server.ts";

const lifeMs = 12 * 3600_000;
const sessionsMax = 1000;

/** `ended` fires at sign-out, which ends the session's event streams. */
export type PageSession = { readonly token: string; readonly formToken: string; readonly ended: AbortSignal };
type Session = PageSession & { readonly untilMs: number; readonly end: () => void };

export class PageSessions {
  readonly #clock: Clock;
  /** Includes the master's id, so that masters on one host use separate cookies. */
  readonly #cookie: string;
  readonly #sessions = new BoundedMap<string, Session>({ entriesMax: sessionsMax });

  constructor(parts: { readonly clock: Clock; readonly master: string }) {
    this.#clock = parts.clock;
    this.#cookie = `headpond-${Buffer.from(parts.master).toString("base64url")}`;
  }

  /** Returns the `Set-Cookie` value for a valid token. `isEncrypted` restricts the cookie to HTTPS. */
  begin(token: string, isEncrypted: boolean): string {
    const id = randomId();
    const ended = new AbortController();
    const untilMs = this.#clock.monotonicMs() + lifeMs;
    this.#sessions.set(id, { token, formToken: randomId(), untilMs, ended: ended.signal, end: () => ended.abort() });
    return `${this.#cookie}=${id}; HttpOnly; SameSite=Strict; Max-Age=${lifeMs / 1000}${isEncrypted ? "; Secure" : ""}`;
  }

  /** Returns the `Set-Cookie` value that deletes the cookie. */
  end(cookies: string | undefined): string {
    this.#sessions.get(this.#idIn(cookies))?.end();
    this.#sessions.delete(this.#idIn(cookies));
    return `${this.#cookie}=; HttpOnly; SameSite=Strict; Max-Age=0`;
  }

  find(cookies: string | undefined): PageSession | undefined {
    const session = this.#sessions.get(this.#idIn(cookies));
    return session !== undefined && this.#clock.monotonicMs() < session.untilMs ? session : undefined;
  }

  #idIn(cookies = ""): string {
    const pairs = cookies.split(";").map((pair) => pair.trim().split("=", 2));
    return pairs.find(([name]) => name === this.#cookie)?.[1] ?? "";
  }
}

export function randomId(): string {
  return Buffer.from(crypto.getRandomValues(new Uint8Array(24))).toString("base64url");
}

/** A token in the request takes precedence over a browser session. */
export function contextOf(request: HttpRequest, session?: PageSession): RequestContext {
  const { own: token = session?.token, hub: hubToken = "" } = parseAuthorization(request.headers);
  // Without access control, the history of an alias has this name.
  const name = `an HTTP client at ${hostOf(request.remote)}`;
  return {
    get signal() {
      return session === undefined ? request.signal : AbortSignal.any([request.signal, session.ended]);
    },
    deadlineMs: Number.POSITIVE_INFINITY,
    remainingMs: () => Number.POSITIVE_INFINITY,
    remote: request.remote,
    peer: { software: "http", role: "client", name, hubToken, ...defined({ token }) },
    certificate: request.certificate,
    outsider: request.outsider,
  };
}
