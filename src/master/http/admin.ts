/**
 * HTTP interface of the master: health, metrics, the console, and a JSON API that calls the RPC handlers. Streams are
 * newline-delimited JSON, except `/api/v1/events` (server-sent events). The handlers' limits or those below bound every
 * response.
 *
 * With access control on, callers authenticate by token or certificate, and the RPC rules apply. The console's session
 * cookie is good for reading this API.
 *
 * CSRF protection: changes need the JSON content type, any `Origin` must be this server's, and cookies never authorize
 * a call.
 */

import { Compile } from "typebox/schema";
import { mayDo } from "../../base/auth/access.ts";
import { redactMetrics } from "../../base/auth/metric-redaction.ts";
import { egressGroupings } from "../../base/egress/egress.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { JobId } from "../../base/ids.ts";
import { parseMoment } from "../../base/moments.ts";
import { rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { refuseCrossSiteRequest } from "../../io/http/foreign-pages.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { AnyMethod, RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { type ConsoleDependencies, WebConsole } from "../console/console.ts";
import { contextOf, PageSessions } from "../console/sessions.ts";
import { hooksPath, type IncomingHooks } from "../hooks/incoming.ts";
import { type GetRoute, httpMethods, openApiDocument } from "./openapi.ts";

const requestBytesMax = 4 * 1024 * 1024;
const listLimitMax = 10_000;
/** An idle stream sends a comment this often, so that proxies keep it open. */
const eventsIdleMs = 15_000;

export type AdminDependencies = {
  readonly handlers: Handlers<MasterMethods>;
  /** Incoming webhooks, which do their own authentication. */
  readonly hooks: Pick<IncomingHooks, "serve">;
  readonly metrics: Metrics;
  readonly clock: Clock;
  readonly version: string;
  /** Id of this master. */
  readonly id: string;
  /** The reason why this master cannot serve, if any. */
  readonly notReady: () => string | undefined;
  readonly stateAgeMs: ConsoleDependencies["stateAgeMs"];
};

type Checker = { Check(value: unknown): boolean };

export class Admin {
  readonly #deps: AdminDependencies;
  readonly #checkers = new Map<string, Checker>();
  readonly #openApi: Readonly<Record<string, unknown>>;
  readonly #sessions: PageSessions;
  readonly #pages: WebConsole;

  constructor(dependencies: AdminDependencies) {
    this.#deps = dependencies;
    this.#openApi = openApiDocument(dependencies.version, getRoutes);
    this.#sessions = new PageSessions({ clock: dependencies.clock, master: dependencies.id });
    this.#pages = new WebConsole({ ...dependencies, sessions: this.#sessions });
  }

  /** The handler of an `HttpServer`. */
  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    try {
      await this.#serve(request, response);
    } catch (error) {
      if (response.headSent || !isHeadpondError(error, "unauthenticated")) throw error;
      response.error(error, 401, { "www-authenticate": 'Bearer realm="headpond"' });
    }
  }

  async #serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    if (request.path.startsWith(hooksPath)) return this.#deps.hooks.serve(request, response);
    if (this.#pages.serves(request)) return this.#pages.serve(request, response);
    if (request.path.startsWith("/api/v1/rpc/")) {
      await this.#call(request, response, request.path.slice("/api/v1/rpc/".length));
      return;
    }
    if (request.method !== "GET" && request.method !== "HEAD") {
      response.error(new HeadpondError("unsupported", `${request.method} is not answered at ${request.path}`), 405, {
        allow: "GET, HEAD",
      });
      return;
    }
    const { handlers, metrics } = this.#deps;
    const context = contextOf(request, this.#sessions.find(request.headers["cookie"]));
    switch (request.path) {
      case "/healthz":
        response.text(200, "ok\n");
        return;
      case "/readyz": {
        const reason = this.#deps.notReady();
        response.text(reason === undefined ? 200 : 503, `${reason ?? "ready"}\n`);
        return;
      }
      case "/metrics":
        response.text(200, await this.#metrics(context), { "content-type": metrics.contentType });
        return;
      case "/api/v1/openapi.json":
        response.json(200, this.#openApi);
        return;
      case "/api/v1/cluster":
        response.json(200, await handlers.clusterStatus({}, context));
        return;
      case "/api/v1/members":
        response.json(200, await handlers.members({}, context));
        return;
      case "/api/v1/workers":
        response.json(200, { workers: (await handlers.clusterStatus({}, context)).workers });
        return;
      case "/api/v1/mounts":
        response.json(200, await handlers.mounts({}, context));
        return;
      case "/api/v1/models":
        response.json(
          200,
          await handlers.models(optional({ path: query(request, "path"), limit: limitOf(request) }), context),
        );
        return;
      case "/api/v1/estimate": {
        const count = query(request, "replicas");
        const replicas = count === undefined ? undefined : wholeNumber("replicas", count);
        const chosen = optional({ to: query(request, "to"), replicas });
        const weights = query(request, "weights");
        const selection = weights === undefined ? {} : { selection: { weights } };
        response.json(
          200,
          await handlers.estimate({ path: required(request, "path"), ...chosen, ...selection }, context),
        );
        return;
      }
      case "/api/v1/why": {
        const id = query(request, "job");
        const job = id === undefined ? undefined : (wholeNumber("job", id) as JobId);
        const asked = {
          path: query(request, "path"),
          worker: query(request, "worker"),
          client: query(request, "client"),
          job,
          limit: limitOf(request),
        };
        response.json(200, await handlers.why({ ...optional(asked), withReaders: true }, context));
        return;
      }
      case "/api/v1/jobs":
        response.json(200, await handlers.jobs(optional({ limit: limitOf(request) }), context));
        return;
      case "/api/v1/egress":
        response.json(200, await handlers.egress(egressRequest(request, this.#deps.clock.wallMs()), context));
        return;
      case "/api/v1/journal":
        response.json(200, await handlers.journalStatus({}, context));
        return;
      case "/api/v1/fs/stat":
        response.json(200, await handlers.stat({ path: required(request, "path") }, context));
        return;
      case "/api/v1/fs/list":
        await this.#list(request, response, context);
        return;
      case "/api/v1/events":
        await this.#events(request, response, context);
        return;
      default:
        throw new HeadpondError("not-found", `nothing is at ${request.path}: see /api/v1/openapi.json`);
    }
  }

  /** A scrape never fails for lack of a credential: it gets the metrics without names. */
  async #metrics(context: RequestContext): Promise<string> {
    const { handlers, metrics } = this.#deps;
    const who = await orElse(() => handlers.identify({}, context), undefined);
    const readsAll = who !== undefined && (!who.isOn || mayDo(who.caller, "read", rootPath, who.grants));
    const text = await metrics.text();
    return readsAll ? text : redactMetrics(text);
  }

  async #list(request: HttpRequest, response: HttpResponse, context: RequestContext): Promise<void> {
    const limit = limitOf(request) ?? 1000;
    const entries: unknown[] = [];
    const list = this.#deps.handlers.list(
      optional({ path: required(request, "path"), limit, afterName: query(request, "after") }),
      context,
    );
    for await (const page of list) entries.push(...page.entries);
    response.json(200, { entries });
  }

  async #events(request: HttpRequest, response: HttpResponse, context: RequestContext): Promise<void> {
    const fromText = query(request, "from") ?? request.headers["last-event-id"];
    const fromIndex = fromText === undefined ? undefined : wholeNumber("from", fromText);
    const items = this.#deps.handlers.watch(optional({ path: query(request, "path") ?? "/", fromIndex }), context);
    let idle: ReturnType<typeof setIdle> | undefined;
    try {
      for await (const { events, index } of items) {
        // The first item comes at once. Waiting for it lets a refusal set the status.
        if (idle === undefined) {
          response.head(200, { "content-type": "text/event-stream", "cache-control": "no-store" });
          response.flushHead();
          if (request.method === "HEAD") break;
          idle = setIdle(this.#deps.clock, () => response.write(Buffer.from(": idle\n\n")));
        }
        idle.reset();
        for (const event of events) {
          await response.write(Buffer.from(`id: ${index}\nevent: ${event.kind}\ndata: ${JSON.stringify(event)}\n\n`));
        }
      }
    } finally {
      idle?.clear();
    }
    response.end();
  }

  async #call(request: HttpRequest, response: HttpResponse, name: string): Promise<void> {
    const method = httpMethods.get(name);
    if (method === undefined) throw new HeadpondError("not-found", `there is no method ${name.slice(0, 64)}`);
    if (request.method !== "POST")
      throw new HeadpondError("unsupported", `${name} is called by POST, not ${request.method}`);
    refuseForeign(request);
    const message = await request.json(requestBytesMax);
    if (!this.#checkerOf(method).Check(message)) {
      throw new HeadpondError("invalid", `the request does not fit ${name}: see /api/v1/openapi.json`);
    }
    const context = contextOf(request);
    const handler = (this.#deps.handlers as unknown as Record<string, (m: unknown, c: RequestContext) => unknown>)[
      name
    ];
    if (handler === undefined) throw new HeadpondError("unsupported", `${name} is not answered here`);
    if (method.kind === "unary") {
      response.json(200, await handler(message, context));
      return;
    }
    const items = (handler(message, context) as AsyncIterable<unknown>)[Symbol.asyncIterator]();
    // Send the status only after the first item, so that an early failure is an HTTP error and not a broken stream.
    let next = await items.next();
    response.head(200, { "content-type": "application/x-ndjson", "cache-control": "no-store" });
    try {
      for (; next.done !== true; next = await items.next()) {
        await response.write(Buffer.from(`${JSON.stringify(next.value)}\n`));
      }
    } finally {
      await items.return?.();
    }
    response.end();
  }

  #checkerOf(method: AnyMethod): Checker {
    let checker = this.#checkers.get(method.name);
    if (checker === undefined) {
      checker = Compile(method.request);
      this.#checkers.set(method.name, checker);
    }
    return checker;
  }
}

const getRoutes: readonly GetRoute[] = [
  { path: "/api/v1/cluster", summary: "Masters and workers." },
  { path: "/api/v1/members", summary: "The masters, with their roles and progress." },
  { path: "/api/v1/workers", summary: "Workers." },
  { path: "/api/v1/mounts", summary: "The mount table, without secrets." },
  {
    path: "/api/v1/models",
    summary: "Models and their state on each worker.",
    query: { path: "below", limit: "maximum number of results" },
  },
  {
    path: "/api/v1/why",
    summary: "Why readers, loads and rollouts are waiting, most urgent first.",
    query: {
      path: "a model",
      worker: "a worker's id, host or address",
      client: "a pod, IP address or caller",
      job: "a job id",
      limit: "maximum entries",
    },
  },
  {
    path: "/api/v1/estimate",
    summary: "The seconds and dollars until a model is READY, per worker and region.",
    query: {
      path: "the model",
      to: "workers to consider",
      weights: "auto, all, safetensors or gguf:QUANT",
      replicas: "also choose this many workers",
    },
  },
  { path: "/api/v1/jobs", summary: "Load jobs, the newest first.", query: { limit: "maximum number of results" } },
  {
    path: "/api/v1/egress",
    summary: "Traffic between locations and its cost. Default: the current month, grouped by model.",
    query: {
      by: `${egressGroupings.join(", ")}; several with commas`,
      since: "7d, 2026-12, 2026-12-01 or 2026-12-01T14:00Z, in UTC",
      until: "the same; a day or a month counts as a whole",
      path: "only models and mounts at or below it",
    },
  },
  { path: "/api/v1/journal", summary: "The journal's status." },
  { path: "/api/v1/fs/stat", summary: "One file or directory.", query: { path: "required: its path" } },
  {
    path: "/api/v1/fs/list",
    summary: "Children of a directory.",
    query: {
      path: "required: its path",
      limit: `maximum number of entries (default 1000, at most ${listLimitMax})`,
      after: "name",
    },
  },
  {
    path: "/api/v1/events",
    summary: "Changes of the namespace as server-sent events.",
    query: { path: "at or below", from: "index to begin at" },
  },
];

function egressRequest(request: HttpRequest, nowMs: number): RequestOf<MasterMethods["egress"]> {
  const words = query(request, "by")?.split(",") ?? [];
  const by = words.map((word) => {
    const group = egressGroupings.find((each) => each === word.trim());
    if (group !== undefined) return group;
    throw new HeadpondError("invalid", `by=${word.slice(0, 40)}: take ${egressGroupings.join(", ")}`);
  });
  const [since, until] = [query(request, "since"), query(request, "until")];
  return optional({
    by: by.length === 0 ? undefined : by,
    sinceMs: since === undefined ? undefined : parseMoment(since, nowMs, "start"),
    untilMs: until === undefined ? undefined : parseMoment(until, nowMs, "end"),
    path: query(request, "path"),
  });
}

async function orElse<T, Other>(ask: () => T | Promise<T>, other: Other): Promise<T | Other> {
  try {
    return await ask();
  } catch {
    return other;
  }
}

function refuseForeign(request: HttpRequest): void {
  const type = request.headers["content-type"] ?? "";
  if (!/^application\/json\b/i.test(type)) {
    throw new HeadpondError(
      "invalid",
      `the content type is ${JSON.stringify(type.slice(0, 64))}, not application/json`,
    );
  }
  refuseCrossSiteRequest(request);
}

function query(request: HttpRequest, name: string): string | undefined {
  return request.query.get(name) ?? undefined;
}

function required(request: HttpRequest, name: string): string {
  const value = query(request, name);
  if (value === undefined || value === "") throw new HeadpondError("invalid", `${request.path} needs ?${name}=`);
  return value;
}

function limitOf(request: HttpRequest): number | undefined {
  const value = query(request, "limit");
  return value === undefined ? undefined : Math.min(listLimitMax, wholeNumber("limit", value));
}

function wholeNumber(name: string, value: string): number {
  if (!/^[0-9]{1,15}$/.test(value))
    throw new HeadpondError("invalid", `${name} is ${JSON.stringify(value.slice(0, 32))}, not a whole number`);
  return Number(value);
}

/** Drops undefined fields. */
function optional<T extends object>(fields: T): { [K in keyof T]: Exclude<T[K], undefined> } {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== undefined)) as {
    [K in keyof T]: Exclude<T[K], undefined>;
  };
}

function setIdle(clock: Clock, speak: () => Promise<void>): { reset(): void; clear(): void } {
  let timer = clock.timer(eventsIdleMs, beat);
  function beat(): void {
    // The stream itself detects a disconnected client.
    speak().catch(() => {});
    timer = clock.timer(eventsIdleMs, beat);
  }
  return {
    reset() {
      timer.clear();
      timer = clock.timer(eventsIdleMs, beat);
    },
    clear: () => timer.clear(),
  };
}
