/**
 * Keeps a deposed leader from replying from its outdated state. A reply needs proof that this master still led after
 * the request arrived: its lease, a journal entry, or else a read barrier.
 *
 * Other masters throw `not-leader`, or `overloaded` while they are taking over.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Proposals } from "../state/proposer.ts";
import type { Leadership } from "./leadership.ts";

type Handler<Request, Answer> = (request: Request, context: RequestContext) => Answer;

/** Returns wrappers for the handlers that need the leader. */
export function fenceOf(leadership: Pick<Leadership, "requireLeader" | "barrier" | "journal" | "proposer">) {
  const confirm = (): Promise<void> | undefined => {
    leadership.requireLeader();
    return leadership.barrier({})?.then(() => leadership.requireLeader());
  };
  const confirmTerm = async (proposals: Proposals): Promise<void> => {
    try {
      await confirm();
    } catch (error) {
      if (leadership.proposer.proposals === proposals) throw error;
    }
    // The handler may have read in the earlier term, or written in the later one.
    if (leadership.proposer.proposals !== proposals)
      throw new HeadpondError("unknown-outcome", "this master was elected again during the request: repeat it");
  };

  /** The barrier comes first. For a handler that usually journals nothing, or that acts outside the journal. */
  const read =
    <Request, Answer>(handler: Handler<Request, Answer>) =>
    (request: Request, context: RequestContext): Answer | Promise<Awaited<Answer>> =>
      confirm()?.then(() => handler(request, context) as Awaited<Answer>) ?? handler(request, context);

  /** Like `read`. */
  const stream =
    <Request, Item>(handler: Handler<Request, AsyncIterable<Item>>) =>
    (request: Request, context: RequestContext): AsyncIterable<Item> => {
      leadership.requireLeader();
      if (leadership.journal.mayRead) return handler(request, context);
      return (async function* () {
        await confirm();
        yield* handler(request, context);
      })();
    };

  /**
   * The barrier comes last, and only if no entry was committed meanwhile, as after a refusal or a change to the present
   * value. `needsNoProof` exempts replies that the journal has decided without a command.
   */
  const change =
    <Request, Answer>(
      handler: Handler<Request, Promise<Answer>>,
      needsNoProof?: (answer: NoInfer<Answer>, request: Request) => boolean,
    ) =>
    (request: Request, context: RequestContext): Promise<Answer> => {
      leadership.requireLeader();
      if (leadership.journal.mayRead) return handler(request, context);
      return (async () => {
        const { proposals } = leadership.proposer;
        const { submitted } = proposals;
        let answer: Answer;
        try {
          answer = await handler(request, context);
        } catch (error) {
          const isFinal = isHeadpondError(error) && !error.retryable && error.outcome === "none";
          if (isFinal && proposals.committed <= submitted) await confirmTerm(proposals);
          throw error;
        }
        if (proposals.committed <= submitted && needsNoProof?.(answer, request) !== true) await confirmTerm(proposals);
        return answer;
      })();
    };

  return { read, stream, change };
}
