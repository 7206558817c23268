/** SDK for webhooks (docs/guides/webhooks.md). */

import type { HookStatus, HookTest, NewHook } from "../rpc/hook-schemas.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";
import type { Session } from "./session.ts";

const { methods } = masterService;

/**
 * Webhooks of a cluster.
 *
 * @example
 * await client.hooks.remove("alerts");
 */
export class Hooks {
  readonly #masters: MasterCalls;
  readonly #session: Session;

  /** @internal */
  constructor(masters: MasterCalls, session: Session) {
    this.#masters = masters;
    this.#session = session;
  }

  async list(options: CallOptions = {}): Promise<readonly HookStatus[]> {
    return (await this.#masters.call(methods.hooks, {}, { ...options, readOnly: true })).hooks;
  }

  /** Adds a webhook. Throws `already-exists` if the name is taken. */
  async add(name: string, hook: NewHook, options: CallOptions = {}): Promise<void> {
    await this.#session.change(methods.setHook, { name, hook }, options);
  }

  async remove(name: string, options: CallOptions = {}): Promise<void> {
    await this.#session.change(methods.setHook, { name }, options);
  }

  /** Sends a test message (outgoing webhook), or checks the webhook's under stores (incoming webhook). */
  test(name: string, options: CallOptions = {}): Promise<HookTest> {
    return this.#masters.call(methods.testHook, { name }, options);
  }
}
