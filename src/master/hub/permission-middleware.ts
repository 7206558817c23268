/**
 * Applies the Hub's permission (permission.ts) to the master's handlers, with and without access control. It runs after
 * aliases are resolved and grants are checked. A request about a repository is refused, and a listing leaves it out.
 *
 * The cluster's own processes are exempt. Those that serve others ask `authorize` for each of their callers.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { JobId } from "../../base/ids.ts";
import { isHubRefusal } from "../../base/models/hub-errors.ts";
import { mayBeInRepository } from "../../base/models/hub-layout.ts";
import { type Path, parsePath, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import type { ReadOptions } from "../../rpc/master/fields.ts";
import { placesMax } from "../../rpc/master/locations.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { AnyHandler } from "../auth/rules/rule.ts";
import { wrapHandlers } from "../auth/rules/rules.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { HubCallers } from "./callers.ts";
import type { HubCaller, HubPermission } from "./permission.ts";
import type { PulledRepositories } from "./pulled-repositories.ts";
import type { MountedRepository } from "./records.ts";

type MethodName = keyof MasterMethods;

/**
 * - `known`: uses only what the cluster has.
 * - `names`: may look names up on the Hub.
 * - `bytes`: gives access to contents, or has them fetched.
 * - `load`: like `bytes`, and starts a fetch, for which the leader must choose this caller's token.
 */
type Use = "known" | "names" | "bytes" | "load";

type Subject = { readonly path: string | undefined; readonly use: Use; readonly isTree?: boolean };

type HubRule<Request> = {
  /** Default: the request's `path`, if it has one, as `known`. */
  readonly subjects?: (request: Request, jobPath: (id: JobId) => Path) => readonly Subject[];
  /** The reply has lists that may name any repository. */
  readonly hasRows?: true;
  /** It manages the cache, which without access control every caller may do. */
  readonly isForOperators?: true;
};

type OnPath = { readonly path: string };

const file = (use: Use) => ({ subjects: ({ path }: OnPath) => [{ path, use }] });
const tree = (use: Use) => ({
  subjects: ({ path, base }: OnPath & { readonly base?: string }): Subject[] => [
    { path, use, isTree: true },
    { path: base, use: "bytes", isTree: true },
  ],
});
const lookup = {
  subjects: ({ path, consistency = "linearizable" }: OnPath & ReadOptions): Subject[] => [
    { path, use: consistency === "linearizable" ? "names" : "known" },
  ],
};
const job = (use: Use) => ({
  subjects: ({ id }: { readonly id: JobId }, jobPath: (id: JobId) => Path) => [
    { path: jobPath(id), use, isTree: use === "load" },
  ],
});
const exempt = { subjects: () => [] };
const rows = { ...exempt, hasRows: true } as const;
const patterns = (match: readonly string[] = []): Subject[] =>
  match.map((text) => ({ path: PathPattern.parse(text, rootPath).base, use: "names" }));

const hubRules: { readonly [K in MethodName]?: HubRule<RequestOf<MasterMethods[K]>> } = {
  stat: lookup,
  list: lookup,
  sync: file("names"),
  checkChain: file("names"),
  checkManifest: file("names"),
  revision: tree("names"),

  open: file("bytes"),
  location: file("bytes"),
  confirm: file("bytes"),
  storedObject: file("bytes"),
  copyWrite: { subjects: ({ from }) => [{ path: from, use: "bytes" }] },
  prepareLease: tree("bytes"),
  planLoad: tree("bytes"),
  estimate: tree("bytes"),
  load: tree("load"),
  replicas: tree("load"),
  retryJob: job("load"),

  pin: {
    subjects: ({ path, pinned }) => [{ path, use: pinned ? "bytes" : "known", isTree: pinned }],
    isForOperators: true,
  },
  free: { isForOperators: true },
  job: job("known"),
  watchJob: job("known"),
  cancelJob: { ...job("known"), isForOperators: true },
  setAlias: { subjects: ({ target }) => [{ path: target, use: "names" }], isForOperators: true },
  removeAlias: { isForOperators: true },
  changeRollout: { isForOperators: true },
  setPolicy: { subjects: ({ match }) => patterns(match), isForOperators: true },
  planPolicies: { subjects: ({ policy }) => patterns(policy?.match), isForOperators: true },
  // `doctor` must not pass while a load is stuck.
  why: { ...rows, isForOperators: true },

  watch: rows,
  modelPaths: rows,
  modelSummaries: rows,
  jobs: rows,
  leases: rows,
  aliases: rows,
  versions: rows,
  rollouts: rows,
  activity: rows,
  egress: rows,
  egressBudgets: rows,
  siteReports: rows,

  // Their handlers ask `HubGuard.isListed` for each row.
  remainingCopies: exempt,
  // These need `admin` on the root, and read nothing.
  mount: exempt,
  unmount: exempt,
  setEgressBudget: exempt,
  removeEgressBudget: exempt,
};

type Dependencies = {
  readonly repositories: PulledRepositories;
  readonly permission: HubPermission;
  readonly callers: HubCallers;
  readonly leadership: Pick<Leadership, "barrier">;
  /** Throws `not-leader`, `not-found`. */
  readonly jobPath: (id: JobId) => Path;
};

export class HubGuard {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Whether a listing may show this path to the caller. */
  isListed(context: RequestContext, path: string): boolean {
    const { repositories, permission, callers } = this.#deps;
    const repository = repositories.at(path);
    const caller = repository && callers.of(context);
    return repository === undefined || caller === undefined || permission.isListed(repository, caller);
  }

  wrap(handlers: Handlers<MasterMethods>): Handlers<MasterMethods> {
    const custom = { ...handlers, list: this.#list(handlers) };
    const guarded = wrapHandlers(custom, ({ name, isStream, handler }) => {
      const rule = (hubRules[name] ?? {}) as HubRule<unknown>;
      return isStream ? this.#stream(rule, handler) : this.#unary(rule, handler);
    });
    return { ...guarded, authorize: this.#authorize(handlers), describe: this.#describe(handlers) };
  }

  /** Stays synchronous if the handler is, because `stat` is a hot path. */
  #unary(rule: HubRule<unknown>, handler: AnyHandler): AnyHandler {
    return (request, context) => {
      if (!this.#mayApply(rule, request)) return handler(request, context);
      const check = this.#check(rule, request, context);
      const reply = check === undefined ? handler(request, context) : check.then(() => handler(request, context));
      if (rule.hasRows !== true) return reply;
      const show = (found: unknown): unknown => withoutRows(found, this.#hiddenFrom(context, rule));
      return reply instanceof Promise ? reply.then(show) : show(reply);
    };
  }

  #stream(rule: HubRule<unknown>, handler: AnyHandler): AnyHandler {
    const afterCheck = async function* (check: Promise<unknown>, request: unknown, context: RequestContext) {
      await check;
      yield* handler(request, context) as AsyncIterable<unknown>;
    };
    const shown = async function* (this: HubGuard, items: AsyncIterable<unknown>, context: RequestContext) {
      for await (const item of items) yield withoutRows(item, this.#hiddenFrom(context, rule));
    };
    return (request, context) => {
      const check = this.#mayApply(rule, request) ? this.#check(rule, request, context) : undefined;
      // The stream may be cancelled before it is read.
      check?.catch(() => {});
      const items = check === undefined ? handler(request, context) : afterCheck(check, request, context);
      return rule.hasRows === true ? shown.call(this, items as AsyncIterable<unknown>, context) : items;
    };
  }

  /** A quick test that spares most requests the rest. A master that lags may not know the Hub's mount yet. */
  #mayApply(rule: HubRule<unknown>, request: unknown): boolean {
    const { path } = request as Partial<OnPath>;
    return rule.hasRows === true || (path !== undefined && mayBeInRepository(path)) || this.#deps.repositories.hasAny;
  }

  /** Throws or rejects if the caller may not make the request. Undefined if there is nothing to wait for. */
  #check(rule: HubRule<unknown>, request: unknown, context: RequestContext): Promise<unknown> | undefined {
    const { callers, leadership, jobPath } = this.#deps;
    const subjects = rule.subjects?.(request, jobPath) ?? [{ path: (request as Partial<OnPath>).path, use: "known" }];
    let waits: Promise<unknown> | undefined;
    for (const { path, use, isTree = false } of subjects) {
      if (typeof path !== "string" || (!isTree && !mayBeInRepository(path))) continue;
      const caller = callers.of(context, rule.isForOperators);
      if (caller === undefined) return undefined;
      const require = () => this.#require(parsePath(path), use, isTree, caller, context);
      const before = waits ?? (mayBeInRepository(path) ? leadership.barrier(request as ReadOptions) : undefined);
      waits = before === undefined ? require() : before.then(require);
    }
    return waits;
  }

  #require(
    path: Path,
    use: Use,
    isTree: boolean,
    caller: HubCaller,
    context: RequestContext,
  ): Promise<unknown> | undefined {
    const { repositories } = this.#deps;
    const repository = repositories.at(path);
    if (repository !== undefined) return this.#requireOne(repository, path, use, caller, context);
    return isTree && repositories.rootsWithin(path).length > 0
      ? this.#requireAll(path, use, caller, context)
      : undefined;
  }

  #requireOne(
    repository: MountedRepository,
    path: Path,
    use: Use,
    caller: HubCaller,
    context: RequestContext,
  ): Promise<unknown> | undefined {
    const { permission } = this.#deps;
    if (use === "known") {
      if (permission.isListed(repository, caller)) return undefined;
      const details = { hubRepository: repository.path };
      throw new HeadpondError("not-found", `no such path: ${JSON.stringify(path)}`, { details });
    }
    const to = use === "names" ? "names" : "bytes";
    if (permission.isPublic(repository, to) || (use !== "load" && permission.isAdmitted(repository, caller)))
      return undefined;
    // An alias that does not exist is left as it was written.
    const asked = path.startsWith(`${repository.path}@`) ? repository.path : path;
    return permission.admit(repository, { path: asked, to }, caller, context.signal);
  }

  /** No file can be left out of a tree. The error does not say which repository is there. */
  async #requireAll(path: Path, use: Use, caller: HubCaller, context: RequestContext): Promise<void> {
    for (const repository of [...this.#deps.repositories.below(path)]) {
      try {
        await this.#requireOne(repository, repository.path, use, caller, context);
      } catch (error) {
        if (!isHubRefusal(error)) throw error;
        const message = `${path} contains a gated or private Hub repository that needs its own token: name each model`;
        throw new HeadpondError("denied", message);
      }
    }
  }

  /** Undefined if nothing is hidden. */
  #hiddenFrom(context: RequestContext, { isForOperators }: HubRule<unknown>): ((path: string) => boolean) | undefined {
    const { repositories, permission, callers } = this.#deps;
    const caller = repositories.hasAny ? callers.of(context, isForOperators) : undefined;
    if (caller === undefined) return undefined;
    const listed = new Map<Path, boolean>();
    return (path) => {
      const repository = repositories.at(path);
      if (repository === undefined) return false;
      return !listed.getOrInsertComputed(repository.path, () => permission.isListed(repository, caller));
    };
  }

  /** The limit counts the rows that the caller sees. */
  #list(handlers: Handlers<MasterMethods>): Handlers<MasterMethods>["list"] {
    const serve = async function* (this: HubGuard, given: RequestOf<MasterMethods["list"]>, context: RequestContext) {
      const { limit = Number.POSITIVE_INFINITY, ...request } = given;
      let left = limit;
      for await (const page of handlers.list(request, context)) {
        const shown = withoutRows(page, this.#hiddenFrom(context, {})) as typeof page;
        const entries = shown.entries.slice(0, left);
        left -= entries.length;
        yield { ...shown, entries };
        if (left === 0) return;
      }
    };
    return (request, context) => {
      const path = parsePath(request.path);
      const roots = this.#deps.repositories.rootsWithin(path);
      const hasRepositories = request.recursive === true ? roots.length > 0 : roots.includes(path);
      return hasRepositories ? serve.call(this, request, context) : handlers.list(request, context);
    };
  }

  /** A version's id says nothing about its repository, and the same bytes may also lie where the caller may read them. */
  #describe(handlers: Handlers<MasterMethods>): Handlers<MasterMethods>["describe"] {
    return async (request, context) => {
      const { repositories, callers } = this.#deps;
      const reply = await handlers.describe(request, context);
      const all = [reply.file, ...(reply.places ?? []), ...(reply.sources ?? [])];
      const caller = all.some(({ path }) => repositories.at(path) !== undefined) ? callers.of(context) : undefined;
      if (caller === undefined) return reply;
      const permitted = [];
      let refusal: unknown;
      for (const place of [reply.file, ...(reply.places ?? [])]) {
        try {
          await this.#require(place.path, "bytes", false, caller, context);
          permitted.push(place);
        } catch (error) {
          refusal ??= error;
        }
      }
      const [first, ...places] = permitted;
      if (first === undefined) throw refusal as Error;
      const { places: _places, sources: _sources, ...rest } = reply;
      const shown = request.allPlaces === true ? places : places.slice(0, placesMax);
      return { ...rest, file: first, ...(shown.length > 0 && { places: shown }) };
    };
  }

  /** Presents a token. An earlier one counts only for a start (`orMount`), or for the user of a gateway. */
  #authorize(handlers: Handlers<MasterMethods>): Handlers<MasterMethods>["authorize"] {
    return async (request, context) => {
      const { repositories, permission, callers } = this.#deps;
      const path = parsePath(request.path);
      const repository = repositories.at(path);
      if (repository === undefined) return handlers.authorize(request, context);
      const caller = callers.presenting(request, context);
      const { notes, access } = await permission.admit(repository, { path, to: request.to }, caller, context.signal);
      const { to, withRefs, revision } = request;
      if (access === undefined || (withRefs !== true && revision === undefined)) return { notes: { ...notes } };
      return handlers.authorize({ path, to, ...defined({ withRefs, revision, ...access }) }, context);
    };
  }
}

/** Removes from every list the rows that name a hidden path, in any field that is not itself a list. */
function withoutRows(value: unknown, isHidden: ((path: string) => boolean) | undefined): unknown {
  if (isHidden === undefined || typeof value !== "object" || value === null) return value;
  const names = (row: unknown): boolean =>
    typeof row === "string"
      ? isHidden(row)
      : typeof row === "object" && row !== null && !Array.isArray(row) && Object.values(row).some(names);
  if (Array.isArray(value)) return value.filter((row) => !names(row)).map((row) => withoutRows(row, isHidden));
  return Object.fromEntries(Object.entries(value).map(([key, field]) => [key, withoutRows(field, isHidden)]));
}
