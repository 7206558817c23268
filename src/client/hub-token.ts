/**
 * Presents the caller's Hub token when the masters refuse a repository for lack of it, and repeats the request. So the
 * token leaves this process only if it is needed, and a new leader gets it again.
 */

import { BoundedMap } from "../base/bounded-map.ts";
import { isHeadpondError } from "../base/errors.ts";
import { isHubRefusal } from "../base/models/hub-errors.ts";
import { repositoryDirectoryIn } from "../base/models/hub-layout.ts";
import { masterService } from "../rpc/master-service.ts";
import type { Method, RequestOf, StreamMethod } from "../rpc/method.ts";
import type { CallOptions, MasterCallOptions, MasterCalls, MasterStreamOptions } from "./master-calls.ts";

const { authorize } = masterService.methods;
const repositoriesMax = 1000;

export class HubTokenCalls implements MasterCalls {
  readonly #masters: MasterCalls;
  /** The option of `connect`. */
  readonly #own: string | undefined;
  /** That of the latest call with the option `hubToken`. */
  #latest: string | undefined;
  /** The repositories for which a token was presented. */
  readonly #presented = new BoundedMap<string, true>({ entriesMax: repositoriesMax });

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
    const { path, token, orMount } = request as RequestOf<typeof authorize>;
    if (token !== undefined) this.#notePresented(path);
    return token === undefined && orMount === true ? this.#own : undefined;
  }

  /** Throws `error` if the token cannot help, and otherwise the Hub's refusal of the token, if any. */
  async #present(token: string, error: unknown, request: unknown, options: CallOptions | undefined): Promise<void> {
    if (!isHeadpondError(error)) throw error;
    const { hubError, hubRepository = "" } = error.details ?? {};
    // A request that only inspects the cache must not reach the Hub for a repository that this client has never used.
    const mayHelp = isHubRefusal(error) ? hubError !== "RevisionNotFound" : this.#presented.has(hubRepository);
    const path = hubRepository || (request as { readonly path?: string }).path;
    if (!mayHelp || path === undefined) throw error;
    this.#notePresented(path);
    const { signal, timeoutMs } = options ?? {};
    const call = { readOnly: true, ...(signal && { signal }), ...(timeoutMs !== undefined && { timeoutMs }) };
    await this.#masters.call(authorize, { path, token, to: "bytes" }, call);
  }

  #notePresented(path: string): void {
    this.#presented.set(repositoryDirectoryIn(path) ?? path, true);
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
