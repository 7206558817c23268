/**
 * Who has signed in at the status page. The browser gets a random name for it, not the token: other programs on the same machine are sent its cookies, too. Sessions are
 * good for reading only, and for this master until it is started again.
 */

import type { Clock } from "../../io/clock.ts";

const lifeMs = 12 * 3600_000;
const sessionsMax = 1000;

type Session = { readonly token: string; readonly untilMs: number };

export class PageSessions {
  readonly #clock: Clock;
  /** Masters on one machine do not take each other's. */
  readonly #cookie: string;
  /** Oldest first. */
  readonly #sessions = new Map<string, Session>();

  constructor(parts: { readonly clock: Clock; readonly master: string }) {
    this.#clock = parts.clock;
    this.#cookie = `headpond-${Buffer.from(parts.master).toString("base64url")}`;
  }

  /** `Set-Cookie` for who has shown a token that is somebody's. `isEncrypted`: it may travel so only. */
  begin(token: string, isEncrypted: boolean): string {
    const id = Buffer.from(crypto.getRandomValues(new Uint8Array(24))).toString("base64url");
    this.#sessions.set(id, { token, untilMs: this.#clock.monotonicMs() + lifeMs });
    for (const oldest of this.#sessions.keys()) {
      if (this.#sessions.size <= sessionsMax) break;
      this.#sessions.delete(oldest);
    }
    return `${this.#cookie}=${id}; HttpOnly; SameSite=Strict; Max-Age=${lifeMs / 1000}${isEncrypted ? "; Secure" : ""}`;
  }

  /** `Set-Cookie` that takes it out of the browser. */
  end(cookies: string | undefined): string {
    this.#sessions.delete(this.#idIn(cookies));
    return `${this.#cookie}=; HttpOnly; SameSite=Strict; Max-Age=0`;
  }

  tokenOf(cookies: string | undefined): string | undefined {
    const session = this.#sessions.get(this.#idIn(cookies));
    return session !== undefined && this.#clock.monotonicMs() < session.untilMs ? session.token : undefined;
  }

  #idIn(cookies = ""): string {
    const pairs = cookies.split(";").map((pair) => pair.trim().split("=", 2));
    return pairs.find(([name]) => name === this.#cookie)?.[1] ?? "";
  }
}
