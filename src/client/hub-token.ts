/**
 * Presents the caller's Hub token when the masters refuse a repository for lack of it, and repeats the request. So the
 * token leaves this process only if it is needed, and a new leader gets it again.
 */

import { isHubRefusal } from "../base/models/hub-errors.ts";
import { masterService } from "../rpc/master-service.ts";
import type { Method, StreamMethod } from "../rpc/method.ts";
import type { CallOptions, MasterCallOptions, MasterCalls, MasterStreamOptions } from "./master-calls.ts";

const { authorize } = masterService.methods;

export class HubTokenCalls implements MasterCalls {
  readonly #masters: MasterCalls;
  /** The option of `connect`. */
  readonly #own: string | undefined;
  /** That of the latest call with the option `hubToken`. */
  #latest: string | undefined;

  constructor(masters: MasterCalls, token: string | undefined) {
    this.#masters = masters;
    this.#own = token;
  }

  remember(token: string): void {
    this.#latest = token;
  }

  call<Request, Reply>(method: Method<Request, Reply>, request: Request, options?: MasterCallOptions): Promise<Reply> {
    const token = this.#tokenFor(method.name, request);
    const reply = this.#masters.call(method, request, options);
    if (token === undefined) return reply;
    return reply.catch(async (error: unknown) => {
      await this.#present(token, error, request, options);
      return this.#masters.call(method, request, options);
    });
  }

  openStream<Request, Item>(
    method: StreamMethod<Request, Item>,
    request: Request,
    options?: MasterStreamOptions,
  ): AsyncIterable<Item> {
    const token = this.#tokenFor(method.name, request);
    const open = () => this.#masters.openStream(method, request, options);
    return token === undefined
      ? open()
      : repeated(open(), open, (error) => this.#present(token, error, request, options));
  }

  close(): Promise<void> {
    return this.#masters.close();
  }

  /** A gateway's client asks `authorize` for many callers, and none may get another's token. */
  #tokenFor(method: string, request: unknown): string | undefined {
    if (method !== authorize.name) return this.#latest ?? this.#own;
    const { token, orMount } = request as { readonly token?: string; readonly orMount?: boolean };
    return token === undefined && orMount === true ? this.#own : undefined;
  }

  /** Throws `error` if the token cannot help, and otherwise the Hub's refusal of the token, if any. */
  async #present(token: string, error: unknown, request: unknown, options: CallOptions | undefined): Promise<void> {
    if (!isHubRefusal(error) || error.details?.["hubError"] === "RevisionNotFound") throw error;
    const path = error.details?.["hubRepository"] ?? (request as { readonly path?: string }).path;
    if (path === undefined) throw error;
    const { signal, timeoutMs } = options ?? {};
    const call = { readOnly: true, ...(signal && { signal }), ...(timeoutMs !== undefined && { timeoutMs }) };
    await this.#masters.call(authorize, { path, token, to: "bytes" }, call);
  }
}

async function* repeated<Item>(
  first: AsyncIterable<Item>,
  open: () => AsyncIterable<Item>,
  repair: (error: unknown) => Promise<void>,
): AsyncGenerator<Item> {
  let hasBegun = false;
  try {
    for await (const item of first) {
      hasBegun = true;
      yield item;
    }
  } catch (error) {
    if (hasBegun) throw error;
    await repair(error);
    yield* open();
  }
}
