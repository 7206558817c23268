/**
 * HTTP interface of the master: health, metrics, the console, and a JSON API that calls the RPC handlers. Only
 * routes that are described in its OpenAPI document are served. The handlers' or the routes' limits bound every response.
 *
 * With access control on, callers authenticate by token or certificate, and the RPC rules apply. The console's session
 * cookie is good for reading this API.
 *
 * CSRF protection: changes need the JSON content type, any `Origin` must be this server's, and cookies never authorize
 * a call.
 */

import type { TSchema } from "typebox";
import { Compile, type Validator } from "typebox/schema";
import { mayDo } from "../../base/auth/access.ts";
import { redactMetrics } from "../../base/auth/metric-redaction.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { rootPath } from "../../base/path.ts";
import { Type } from "../../base/schema.ts";
import type { Clock } from "../../io/clock.ts";
import { refuseCrossSiteRequest } from "../../io/http/foreign-pages.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { type ConsoleDependencies, WebConsole } from "../console/console.ts";
import { contextOf, PageSessions } from "../console/sessions.ts";
import { hooksPath, type IncomingHooks } from "../hooks/incoming.ts";
import { getRoutes } from "./get-routes.ts";
import { type ModelLayer, noModelLayer, type OpenModelLayer, withModelNames } from "./model-layer.ts";
import { modelRoutes } from "./model-routes.ts";
import { openApiDocument } from "./openapi.ts";
import type { Route, RouteDescription } from "./route.ts";
import { rpcPath, rpcRoutes } from "./rpc-routes.ts";
import { type TunnelDependencies, tunnelRoute } from "./tunnels.ts";

const requestBytesMax = 4 * 1024 * 1024;

const hookRoute: RouteDescription = {
  method: "POST",
  path: `${hooksPath}{name}`,
  operationId: "notifyHook",
  summary: "An under store reports changes to an incoming webhook, which authenticates it.",
  body: Type.Unknown({ description: "A message in one of the formats of docs/reference/webhooks.md." }),
  reply: Type.Object({}, { description: "What was refreshed." }),
};

export type AdminDependencies = TunnelDependencies & {
  readonly handlers: Handlers<MasterMethods>;
  /** Default: `handlers`. */
  readonly consoleHandlers?: Handlers<MasterMethods>;
  /** Incoming webhooks, which do their own authentication. */
  readonly hooks: Pick<IncomingHooks, "serve">;
  readonly openModelLayer?: OpenModelLayer | undefined;
  readonly metrics: Metrics;
  readonly clock: Clock;
  readonly version: string;
  /** Id of this master. */
  readonly id: string;
  /** The reason why this master cannot serve, if any. */
  readonly notReady: () => string | undefined;
  readonly stateAgeMs: ConsoleDependencies["stateAgeMs"];
  readonly audit?: ConsoleDependencies["audit"];
};

export class Admin {
  readonly #deps: AdminDependencies;
  readonly #checkers = new Map<TSchema, Validator>();
  readonly #routes: ReadonlyMap<string, Route>;
  readonly #sessions: PageSessions;
  readonly #pages: WebConsole;

  constructor(dependencies: AdminDependencies) {
    this.#deps = dependencies;
    const routes = [
      ...this.#ownRoutes(),
      ...getRoutes(dependencies.clock),
      ...modelRoutes,
      ...rpcRoutes,
      tunnelRoute(dependencies),
    ];
    this.#routes = new Map(routes.map((route) => [route.path, route]));
    this.#sessions = new PageSessions({ clock: dependencies.clock, master: dependencies.id });
    const { consoleHandlers: handlers = dependencies.handlers } = dependencies;
    const openNames = this.#openModelLayer.bind(this);
    this.#pages = new WebConsole({ ...dependencies, handlers, openNames, sessions: this.#sessions });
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
    const route = this.#routes.get(request.path);
    const isRead = request.method === "GET" || request.method === "HEAD";
    if (route === undefined && request.path.startsWith(rpcPath)) {
      throw new HeadpondError("not-found", `there is no method ${request.path.slice(rpcPath.length).slice(0, 64)}`);
    }
    if (route?.method !== "POST" && !isRead) {
      const error = new HeadpondError("unsupported", `${request.method} is not supported at ${request.path}`);
      return response.error(error, 405, { allow: "GET, HEAD" });
    }
    if (route === undefined)
      throw new HeadpondError("not-found", `nothing is at ${request.path}: see /api/v1/openapi.json`);
    const body = route.method === "POST" ? await this.#bodyOf(request, route) : undefined;
    const context = contextOf(request, isRead ? this.#sessions.find(request.headers["cookie"]) : undefined);
    await using models = this.#openModelLayer(request, context);
    const handlers = withModelNames(this.#deps.handlers, models);
    const reply = await route.serve({ request, response, body, context, handlers, models });
    if (route.contentType === undefined) response.json(200, reply);
  }

  #ownRoutes(): Route[] {
    const { version, metrics, notReady } = this.#deps;
    const text = { method: "GET", reply: Type.String(), contentType: "text/plain" } as const;
    return [
      {
        ...text,
        path: "/healthz",
        operationId: "getHealth",
        summary: "Succeeds while the process runs.",
        serve: ({ response }) => response.text(200, "ok\n"),
      },
      {
        ...text,
        path: "/readyz",
        operationId: "getReadiness",
        summary: "Succeeds if this master can serve, and otherwise says why not, with status 503.",
        serve: ({ response }) => {
          const reason = notReady();
          response.text(reason === undefined ? 200 : 503, `${reason ?? "ready"}\n`);
        },
      },
      {
        ...text,
        path: "/metrics",
        operationId: "getMetrics",
        summary: "Metrics in the Prometheus format.",
        serve: async ({ response, context }) =>
          response.text(200, await this.#metrics(context), { "content-type": metrics.contentType }),
      },
      {
        method: "GET",
        path: "/api/v1/openapi.json",
        operationId: "getOpenApi",
        summary: "This document.",
        reply: Type.Object({ openapi: Type.String() }),
        serve: () => openApiDocument(version, [...this.#routes.values(), hookRoute]),
      },
    ];
  }

  /** A scrape never fails for lack of a credential: it gets the metrics without names. */
  async #metrics(context: RequestContext): Promise<string> {
    const { handlers, metrics } = this.#deps;
    const who = await orElse(() => handlers.identify({}, context), undefined);
    const readsAll = who !== undefined && (!who.isOn || mayDo(who.caller, "read", rootPath, who.grants));
    const text = await metrics.text();
    return readsAll ? text : redactMetrics(text);
  }

  async #bodyOf(request: HttpRequest, { operationId: name, body: schema }: Route): Promise<unknown> {
    if (request.method !== "POST")
      throw new HeadpondError("unsupported", `${name} is called by POST, not ${request.method}`);
    refuseForeign(request, this.#deps.isAccessOn());
    const body = await request.json(requestBytesMax);
    if (schema !== undefined) this.#check(name, schema, body);
    return body;
  }

  #openModelLayer(request: HttpRequest, context: RequestContext): ModelLayer {
    const { openModelLayer = noModelLayer } = this.#deps;
    const handlers = this.#deps.handlers as unknown as Record<string, (m: unknown, c: RequestContext) => unknown>;
    return openModelLayer({
      invoke: ({ name, request: schema }, message, signal) => {
        this.#check(name, schema, message);
        return handlers[name]?.(message, signal === undefined ? context : { ...context, signal });
      },
      hubToken: parseAuthorization(request.headers).hub,
      get signal() {
        return context.signal;
      },
    });
  }

  #check(name: string, schema: TSchema, message: unknown): void {
    const checker = this.#checkers.getOrInsertComputed(schema, () => Compile(schema));
    if (checker.Check(message)) return;
    const [, [first]] = checker.Errors(message);
    const why = first === undefined ? "" : ` (${first.instancePath.slice(0, 64) || "it"} ${first.message})`;
    throw new HeadpondError("invalid", `the request does not fit ${name}${why}: see /api/v1/openapi.json`);
  }
}

async function orElse<T, Other>(ask: () => T | Promise<T>, other: Other): Promise<T | Other> {
  try {
    return await ask();
  } catch {
    return other;
  }
}

function refuseForeign(request: HttpRequest, isAccessOn: boolean): void {
  const type = request.headers["content-type"] ?? "";
  if (!/^application\/json\b/i.test(type)) {
    throw new HeadpondError(
      "invalid",
      `the content type is ${JSON.stringify(type.slice(0, 64))}, not application/json`,
    );
  }
  refuseCrossSiteRequest(request, {
    hasCredential: isAccessOn && parseAuthorization(request.headers).own !== undefined,
  });
}
