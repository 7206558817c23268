/**
 * Makes sessions and request ids belong to their caller while access control is on. A caller is a name, whichever token
 * proves it, and all masters and workers are one caller. Another caller's session looks expired.
 *
 * The state machine knows no owners: the leader puts the owner's tag before the client name of a session, and before a
 * request id (docs/formats/namespace.md).
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { SessionId } from "../../base/ids.ts";
import { addToCount } from "../../base/maps.ts";
import { quote } from "../../base/quote.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { sessionsMax } from "../../namespace/session-table.ts";
import type { Origin } from "../../rpc/master/fields.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { fenceOf } from "../leader/fence.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { Access, Requester } from "./access.ts";
import type { AnyHandler } from "./rules/rule.ts";
import { wrapHandlers } from "./rules/rules.ts";

type Dependencies = { readonly access: Access; readonly leadership: Leadership };
type Mutation = { readonly origin?: Origin; readonly requestId?: string };
type Handler<Request, Reply> = (request: Request, context: RequestContext) => Reply | Promise<Reply>;

const tagMark = "\u0001";
const tagDigits = 32;
/** With a tag, this fits into the 512 bytes of a session's row. */
const clientLengthMax = 150;

export function withRetryOwners(next: Handlers<MasterMethods>, dependencies: Dependencies): Handlers<MasterMethods> {
  const owners = new RetryOwners(dependencies);
  const idOf = ({ sessionId }: { readonly sessionId: SessionId }) => sessionId;
  return {
    ...wrapHandlers(next, ({ name, handler }) => {
      const { properties = {} } = masterService.methods[name].request as { properties?: object };
      return "requestId" in properties ? (owners.mutation(handler) as AnyHandler) : handler;
    }),
    openSession: ({ client }, context) => next.openSession({ client: owners.clientName(client, context) }, context),
    keepSession: owners.inOwnSession(next.keepSession, idOf, ({ sessionId }) => {
      throw new HeadpondError("not-found", `${notOwn(sessionId)}: open another`);
    }),
    closeSession: owners.inOwnSession(next.closeSession, idOf, ({ sessionId, background }) => {
      if (background === true) return {};
      throw new HeadpondError("not-found", notOwn(sessionId));
    }),
  };
}

class RetryOwners {
  readonly #deps: Dependencies;
  readonly #tags = new WeakMap<Requester, string>();
  /**
   * A session from before the upgrade or `access on` goes to the first caller that uses it on this leader. If that is not
   * its client, the client finds it expired and opens one of its own.
   */
  readonly #claims: BoundedMap<SessionId, string>;
  /** The number of running requests with each journaled id, which the state may not have yet. */
  readonly #running = new Map<string, number>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const isObsolete = (id: SessionId) => !dependencies.leadership.namespace.hasSession(id);
    this.#claims = new BoundedMap({ entriesMax: sessionsMax, isObsolete });
  }

  clientName(client: string, context: RequestContext): string {
    return this.#deps.access.policy.isOn
      ? this.#tagOf(context) + client.slice(0, clientLengthMax).toWellFormed()
      : client;
  }

  mutation(handler: AnyHandler): Handler<Mutation, unknown> {
    return this.inOwnSession<Mutation, unknown>(
      (request, context) =>
        request.requestId === undefined
          ? handler(request, context)
          : this.#withOwnId(request.requestId, context, (requestId) => handler({ ...request, requestId }, context)),
      ({ origin }) => origin?.sessionId,
      ({ origin }) => {
        const message = `${notOwn(origin?.sessionId)}: whether request ${origin?.sequence} was applied before is not known`;
        throw new HeadpondError("unknown-outcome", message, { details: { sessionExpired: true } });
      },
    );
  }

  /** An unknown session is refused here too, because another caller could get its id before the command is applied. */
  inOwnSession<Request, Reply>(
    handler: Handler<Request, Reply>,
    idOf: (request: NoInfer<Request>) => SessionId | undefined,
    refuse: (request: NoInfer<Request>) => NoInfer<Reply>,
  ): Handler<Request, Reply> {
    const mayUse = (request: Request, context: RequestContext) => this.#mayUse(idOf(request), context);
    const confirmed = fenceOf(this.#deps.leadership).read((request: Request, context) =>
      mayUse(request, context) ? handler(request, context) : refuse(request),
    );
    return (request, context) => (mayUse(request, context) ? handler : confirmed)(request, context);
  }

  #mayUse(id: SessionId | undefined, context: RequestContext): boolean {
    const { access, leadership } = this.#deps;
    if (id === undefined || !access.policy.isOn) return true;
    leadership.requireLeader();
    const client = leadership.namespace.clientOf(id);
    if (client === undefined) return false;
    const tag = this.#tagOf(context);
    if (client.startsWith(tagMark)) return client.startsWith(tag);
    if (this.#claims.get(id) === undefined) this.#claims.set(id, tag);
    return this.#claims.get(id) === tag;
  }

  async #withOwnId(given: string, context: RequestContext, run: (id: string) => unknown): Promise<unknown> {
    const id = this.#journaledId(given, context);
    addToCount(this.#running, id, 1);
    try {
      return await run(id);
    } catch (error) {
      if (!isHeadpondError(error, "invalid") || !error.message.includes(quote(id))) throw error;
      throw new HeadpondError("invalid", error.message.split(quote(id)).join(quote(given)));
    } finally {
      addToCount(this.#running, id, -1);
    }
  }

  /** A retry keeps the form of its first attempt, even if access control or the feature level has changed since. */
  #journaledId(given: string, context: RequestContext): string {
    const { access, leadership } = this.#deps;
    const { namespace } = leadership;
    const isKnown = (id: string) => this.#running.has(id) || namespace.hasRequestId(id);
    const owned = () => this.#tagOf(context) + digestHex("sha256", given).slice(0, tagDigits);
    if (access.policy.isOn) return !given.startsWith(tagMark) && isKnown(given) ? given : owned();
    try {
      return isKnown(owned()) ? owned() : given;
    } catch (error) {
      if (isHeadpondError(error, "unauthenticated")) return given;
      throw error;
    }
  }

  #tagOf(context: RequestContext): string {
    const requester = this.#deps.access.requesterOf(context);
    const { isPart, name } = requester.caller;
    return this.#tags.getOrInsertComputed(
      requester,
      () => tagMark + digestHex("sha256", isPart ? "" : name).slice(0, tagDigits),
    );
  }
}

function notOwn(id: SessionId | undefined): string {
  return `session ${id} has expired, or belongs to another caller`;
}
