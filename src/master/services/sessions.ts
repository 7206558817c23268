/** Client sessions. Opening, renewing and closing are journaled, so every new leader knows them. */

import { HeadpondError } from "../../base/errors.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { Leadership } from "../leader/leadership.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export class SessionService {
  readonly #leadership: Leadership;
  readonly #timeoutMs: number;

  constructor({ leadership, timeoutMs }: { readonly leadership: Leadership; readonly timeoutMs: number }) {
    this.#leadership = leadership;
    this.#timeoutMs = timeoutMs;
  }

  async openSession(request: Request<"openSession">): Promise<Reply<"openSession">> {
    const { proposer } = this.#leadership;
    const timeoutMs = this.#timeoutMs;
    const { client } = request;
    const done = await proposer.propose({ kind: "open-session", timeoutMs, client, timeMs: proposer.nowMs() });
    return { sessionId: done.sessionId, expiresAfterMs: timeoutMs };
  }

  /** Throws `not-found` when the session has expired. */
  async keepSession(request: Request<"keepSession">): Promise<Reply<"keepSession">> {
    const { proposer } = this.#leadership;
    const { sessionId } = request;
    const done = await proposer.propose({ kind: "renew-sessions", sessionIds: [sessionId], timeMs: proposer.nowMs() });
    if (done.unknown.length > 0) {
      throw new HeadpondError("not-found", `session ${sessionId} has expired: open another`);
    }
    return { expiresAfterMs: this.#timeoutMs };
  }

  async closeSession(request: Request<"closeSession">): Promise<Reply<"closeSession">> {
    const { proposer } = this.#leadership;
    const closing = proposer.propose({ kind: "close-session", sessionId: request.sessionId, timeMs: proposer.nowMs() });
    if (request.background === true) closing.catch(() => {});
    else await closing;
    return {};
  }
}
