/** Tracks the requests that the gateways are serving, and closes their connections when their caller loses access. */

import {
  type Credential,
  type Identification,
  type Limit,
  mayDo,
  rights as permissions,
  reachOf,
} from "../base/auth/access.ts";
import { isHeadpondError } from "../base/errors.ts";
import type { Clock, Timer } from "../io/clock.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpHandler } from "../io/http/server.ts";

/** Delay before checking again if no master could answer for the newest policy. */
const retryMs = 1000;

/** A credential, and the identity that a master reported for it. */
export type Authenticated = { readonly credential: Credential; readonly identity: Identification };

type Running = {
  readonly cut: () => void;
  /** `everybody`: admitted while access control was off. Absent until the gateway has authenticated it. */
  caller?: Authenticated | "everybody";
  /** The permission that the request needs, if the gateway has declared it. Otherwise it may need any of its caller's. */
  needs?: Limit;
};

export type RunningRequestsParts = {
  readonly access: { readonly isOn: boolean; readonly version: number };
  /** Resolves to undefined if access control is off. Rejects with `unauthenticated` for a revoked credential. */
  readonly identify: (credential: Credential) => Promise<Identification | undefined>;
  readonly clock: Clock;
};

export class RunningRequests {
  readonly #parts: RunningRequestsParts;
  readonly #running = new Map<object, Running>();
  #retry: Timer | undefined;

  constructor(parts: RunningRequestsParts) {
    this.#parts = parts;
  }

  track(handler: HttpHandler): HttpHandler {
    return async (request, response) => {
      this.#running.set(request, { cut: () => response.destroy() });
      try {
        await handler(request, response);
      } finally {
        this.#running.delete(request);
        if (this.#running.size === 0) {
          this.#retry?.clear();
          this.#retry = undefined;
        }
      }
    };
  }

  /** Records the caller of a tracked request. Undefined: access control is off. */
  enter(request: Pick<HttpRequest, "caller">, caller: Authenticated | undefined): void {
    const running = this.#running.get(request);
    if (running === undefined) return;
    running.caller = caller ?? "everybody";
    // The policy may have changed while the request was being authenticated.
    if (this.#isOutdated(running)) this.#checkLater();
  }

  declare(request: Pick<HttpRequest, "caller">, needs: Limit): void {
    const running = this.#running.get(request);
    if (running !== undefined) running.needs = needs;
  }

  /** Checks every request that was admitted under an older policy. Never rejects. */
  async check(): Promise<void> {
    const outdated = (): Running[] => [...this.#running.values()].filter((running) => this.#isOutdated(running));
    await Promise.all(outdated().map((running) => this.#checkOne(running)));
    if (outdated().length > 0) this.#checkLater();
  }

  #checkLater(): void {
    this.#retry ??= this.#parts.clock.timer(retryMs, () => {
      this.#retry = undefined;
      void this.check();
    });
  }

  #isOutdated({ caller }: Running): boolean {
    const { isOn, version } = this.#parts.access;
    return isOn && caller !== undefined && (caller === "everybody" || caller.identity.version < version);
  }

  async #checkOne(running: Running): Promise<void> {
    const { caller, needs } = running;
    if (caller === undefined) return;
    if (caller === "everybody") {
      // Access control may have been turned off again, and the worker has not learned of it yet.
      const isOff = await this.#parts.identify({}).then(
        (identity) => identity === undefined,
        () => false,
      );
      if (isOff) return;
    } else {
      const { credential, identity: before } = caller;
      try {
        const identity = await this.#parts.identify(credential);
        if (identity === undefined) return;
        const needed = needs === undefined ? permissionsOf(before) : [needs];
        if (needed.every(({ right, path }) => mayDo(identity.caller, right, path, identity.grants))) {
          running.caller = { credential, identity };
          return;
        }
      } catch (error) {
        if (!isHeadpondError(error, "unauthenticated")) return;
      }
    }
    delete running.caller;
    running.cut();
  }
}

function permissionsOf({ caller, grants }: Identification): Limit[] {
  return permissions.flatMap((right) => reachOf(caller, right, grants).map((path) => ({ right, path })));
}
