/**
 * The policy of one RPC method of the master: who may call it, what a caller with partial access sees, how it is
 * audited, whether a worker certificate may call it, and what an alias in its path means. The middlewares apply rules
 * and decide nothing. A method without a rule does not compile, and neither does a rule that leaves a decision out.
 */

import type { InodeId, JobId, WorkerId } from "../../../base/ids.ts";
import type { HubSettings } from "../../../base/models/hub-settings.ts";
import type { Path } from "../../../base/path.ts";
import type { LoadRequest } from "../../../rpc/master/jobs.ts";
import type { ItemOf, ReplyOf, RequestOf, Unary } from "../../../rpc/method.ts";
import type { RequestContext } from "../../../rpc/server.ts";
import type { TicketSubject, TicketTerms } from "../../../rpc/tickets.ts";
import type { Requester } from "../access.ts";
import type { WorkerOwners } from "../worker-owners.ts";

export type Rule<Request, Answer> = {
  /** Throws `invalid` for a malformed path. */
  readonly allows: (requester: Requester, request: Request, where: IdResolver) => boolean;
  /** Describes the action for a refusal, e.g. "write /a/b". */
  readonly names: (request: Request) => string;
  /** Replaces the usual advice in a refusal, which is to ask for a grant. */
  readonly remedy?: (request: Request) => string | undefined;
  /** Refusals are always recorded. `change`: every call too. `read`: a sample of the calls. `quiet`: nothing else. */
  readonly audit: "change" | "read" | "quiet";
  /** Applies before `allows`, and also while access control is off. */
  readonly workerCertificate: WorkerLimit<Request>;
  /**
   * What an alias in the request's path means.
   * - `ignore`: the request has no path, or is about the alias itself.
   * - `follow`: the directory that the alias points to.
   * - `pin`: the commit that it points to, even if that directory was overwritten since.
   * - `refuse`: an error, because the change would affect the target and not the alias.
   * - `custom`: services/alias-middleware.ts has a handler for the method.
   */
  readonly aliases: "ignore" | "follow" | "pin" | "refuse" | "custom";
  /** Widens the request of a caller with partial access, so that enough remains after filtering. */
  readonly asks?: (request: Request) => Request;
  /** Adds the ticket that workers require for the data in the reply. `path` defaults to that of the request. */
  readonly ticketed?: (
    answer: Answer,
    ticket: (subject: TicketSubject, path?: string, terms?: TicketTerms) => string,
  ) => Answer;
  readonly view?: (requester: Requester, request: Request) => View<Answer>;
};

/** Who may call a method while access control is on. */
export type Check<Request> = Pick<Rule<Request, unknown>, "allows" | "names">;

export type WorkerLimit<Request> =
  | "allow"
  | "deny"
  /** Only for a worker that belongs to the certificate. */
  | { readonly speaksFor: (request: Request) => WorkerId }
  | {
      readonly onlyIf: (request: Request, scope: WorkerScope) => boolean;
      /** Replaces the usual advice in a refusal. */
      readonly remedy?: (request: Request) => string | undefined;
    };

export type WorkerScope = {
  /** The master's own settings. Undefined if workers cannot mount the Hub. */
  readonly hub: HubSettings | undefined;
  /** Whether the worker with this id belongs to the caller's certificate. */
  readonly owns: (worker: string) => boolean;
};

/** Resolves the ids in requests to paths and owners. */
export type IdResolver = {
  /** Undefined if the inode was removed. */
  readonly inode: (id: InodeId) => Path | undefined;
  /** Throws `not-leader`, `not-found`. */
  readonly job: (id: JobId) => Path;
  readonly owners: Pick<WorkerOwners, "owns">;
  /** Whether the load only waits for files that its worker is copying after a separation. */
  readonly isRestoring?: (request: LoadRequest) => boolean;
};

/** Filters one reply, or the items of one stream, for one caller. */
export type View<Answer> = {
  /** Undefined hides the whole item. */
  readonly show: (answer: Answer) => Answer | undefined;
  /** True once the caller's limit is reached. */
  readonly isFull?: () => boolean;
};

type AnswerOf<M> = M extends Unary<unknown, unknown> ? ReplyOf<M> : ItemOf<M>;
export type RulesOf<Methods> = { readonly [K in keyof Methods]: Rule<RequestOf<Methods[K]>, AnswerOf<Methods[K]>> };

export type AnyRule = Rule<unknown, unknown>;
export type AnyHandler = (request: unknown, context: RequestContext) => unknown;
