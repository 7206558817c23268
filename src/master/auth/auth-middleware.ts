/**
 * Applies the permissions and views of rules/ to the master's handlers. With access control off, the callers that the
 * local rule admits may do everything. A refusal does not reveal whether the path exists.
 */

import { anonymousCaller } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { rootPath } from "../../base/path.ts";
import { refusalOf } from "../../io/local-rule.ts";
import type { Policy } from "../../namespace/policy.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Access, Requester } from "./access.ts";
import type { AnyHandler, AnyRule, IdResolver, View } from "./rules/rule.ts";
import { wrapHandlers } from "./rules/rules.ts";

/** A stream's authorization, valid until the policy changes or the credential expires. */
type Pass = {
  readonly policy: Policy;
  readonly requester: Requester | undefined;
  readonly view: View<unknown> | undefined;
};

export type GuardDependencies = {
  readonly access: Access;
  readonly where: IdResolver;
  /** Resolves when the state includes all acknowledged changes. Undefined if it already does. */
  readonly catchUp: () => Promise<void> | undefined;
};

export function guarded(handlers: Handlers<MasterMethods>, dependencies: GuardDependencies): Handlers<MasterMethods> {
  const guard = new Guard(dependencies);
  return wrapHandlers(handlers, ({ isStream, rule, handler }) =>
    isStream ? guard.stream(rule, handler) : guard.unary(rule, handler),
  );
}

class Guard {
  readonly #deps: GuardDependencies;

  constructor(dependencies: GuardDependencies) {
    this.#deps = dependencies;
  }

  /** Stays synchronous if the handler is, because `stat` is a hot path. */
  unary(rule: AnyRule, handler: AnyHandler): AnyHandler {
    const { access } = this.#deps;
    const answer = (request: unknown, context: RequestContext, requester: Requester): unknown => {
      const { asks, ticketed } = rule;
      const viewOf = (asking: Requester) => (asking.seesAll ? undefined : rule.view?.(asking, request));
      const view = viewOf(requester);
      // The handler may find a link that the token may not follow. A change that was made must not be reported as failed.
      const mayFindLinks = requester.caller.hidden !== undefined && rule.audit !== "change";
      if (view === undefined && ticketed === undefined && !mayFindLinks) return handler(request, context);
      const finish = (reply: unknown): unknown => {
        const isOutdated = mayFindLinks && access.policy.isOn && access.policy !== requester.policy;
        const current = isOutdated ? viewOf(this.#admitNow(rule, request, context)) : view;
        const shown = current === undefined ? reply : current.show(reply);
        return ticketed === undefined
          ? shown
          : ticketed(shown, (subject, path, terms) =>
              access.ticket(requester, subject, path ?? pathOf(request), terms),
            );
      };
      const reply = handler(view === undefined ? request : (asks?.(request) ?? request), context);
      return reply instanceof Promise ? reply.then(finish) : finish(reply);
    };
    return (request, context) => {
      if (access.admitsFully(context)) return handler(request, context);
      const requester = this.#admit(rule, request, context);
      return requester instanceof Promise
        ? requester.then((admitted) =>
            admitted === undefined ? handler(request, context) : answer(request, context, admitted),
          )
        : answer(request, context, requester);
    };
  }

  /** Streams are long-lived, so they are authorized again when the policy changes or the credential expires. */
  stream(rule: AnyRule, handler: AnyHandler): AnyHandler {
    const { access } = this.#deps;
    const admit = async (request: unknown, context: RequestContext): Promise<Pass> => {
      const { policy } = access;
      const requester = access.admitsFully(context) ? undefined : await this.#admit(rule, request, context);
      return {
        policy,
        requester,
        view: requester === undefined || requester.seesAll ? undefined : rule.view?.(requester, request),
      };
    };
    const isOutdated = ({ policy, requester }: Pass): boolean =>
      policy !== access.policy || (requester !== undefined && access.isOver(requester));
    const serve = async function* (
      request: unknown,
      context: EndableContext,
      begun: AsyncIterable<unknown> | undefined,
    ): AsyncGenerator<unknown> {
      let pass = await admit(request, context);
      let renewing: Promise<void> | undefined;
      const renew = (): Promise<void> =>
        (renewing ??= admit(request, context)
          .then((next) => void (pass = next), context.end)
          .finally(() => (renewing = undefined)));
      // An idle stream must end too.
      const unwatch = access.watch(() => void (isOutdated(pass) && !context.isEnded && renew()));
      try {
        const asked = pass.view === undefined ? request : (rule.asks?.(request) ?? request);
        for await (const item of begun ?? (handler(asked, context) as AsyncIterable<unknown>)) {
          if (isOutdated(pass)) await renew();
          if (context.isEnded) return;
          const shown = pass.view === undefined ? item : pass.view.show(item);
          if (shown !== undefined) yield shown;
          if (pass.view?.isFull?.() === true) return;
        }
      } finally {
        unwatch();
        // The refusal replaces the outcome of the cancelled handler.
        context.throwIfEnded();
      }
    };
    return (request, given) => {
      const context = new EndableContext(given);
      const begun = access.admitsFully(context) ? (handler(request, context) as AsyncIterable<unknown>) : undefined;
      return serve(request, context, begun);
    };
  }

  /**
   * Throws or rejects with `denied` or `unauthenticated`. Catches up with the newest policy before it refuses, because
   * the permission may just have been granted. Resolves to undefined if access control turns out to be off.
   */
  #admit(
    rule: AnyRule,
    request: unknown,
    context: RequestContext,
    hasLearnt = false,
  ): Requester | Promise<Requester | undefined> {
    try {
      return this.#admitNow(rule, request, context);
    } catch (error) {
      const learnt = hasLearnt ? undefined : this.#deps.access.learn(context.peer.token);
      if (learnt !== undefined) return learnt.then(() => this.#admit(rule, request, context, true));
      const newer = this.#deps.catchUp();
      if (newer === undefined) throw error;
      return newer.then(
        () => (this.#deps.access.admitsFully(context) ? undefined : this.#admitNow(rule, request, context)),
        () => {
          throw error;
        },
      );
    }
  }

  #admitNow(rule: AnyRule, request: unknown, context: RequestContext): Requester {
    if (!this.#deps.access.policy.isOn) throw refusalOf(context);
    const requester = this.#deps.access.requesterOf(context);
    if (rule.allows(requester, request, this.#deps.where)) return requester;
    this.#deps.access.explainRefusal(context);
    throw new Refusal(requester, rule.names(request), rule.remedy?.(request));
  }
}

/** The context of a stream, with a signal that also fires when the caller loses access. */
class EndableContext implements RequestContext {
  readonly #given: RequestContext;
  readonly #ended = new AbortController();
  #signal: AbortSignal | undefined;
  readonly deadlineMs: number;
  readonly remote: string;
  readonly peer: RequestContext["peer"];

  constructor(given: RequestContext) {
    this.#given = given;
    this.deadlineMs = given.deadlineMs;
    this.remote = given.remote;
    this.peer = given.peer;
  }

  get certificate(): RequestContext["certificate"] {
    return this.#given.certificate;
  }

  get outsider(): string | undefined {
    return this.#given.outsider;
  }

  get signal(): AbortSignal {
    this.#signal ??= AbortSignal.any([this.#given.signal, this.#ended.signal]);
    return this.#signal;
  }

  get isEnded(): boolean {
    return this.#ended.signal.aborted;
  }

  remainingMs(): number {
    return this.#given.remainingMs();
  }

  readonly end = (reason: unknown): void => this.#ended.abort(reason);

  throwIfEnded(): void {
    this.#ended.signal.throwIfAborted();
  }
}

/** A rule's refusal. `what` describes the action. */
export class Refusal extends HeadpondError {
  constructor({ caller }: Requester, what: string, remedy = "an administrator can allow it (headpond access grant)") {
    const isAnonymous = caller.name === anonymousCaller.name;
    super(
      isAnonymous ? "unauthenticated" : "denied",
      isAnonymous
        ? `a caller without a token may not ${what}: log in, or set HEADPOND_TOKEN`
        : `${caller.name} may not ${what}: ${remedy}`,
    );
  }
}

function pathOf(request: unknown): string {
  return (request as { readonly path?: string }).path ?? rootPath;
}
