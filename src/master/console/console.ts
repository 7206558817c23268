/**
 * Serves the web console: its views, assets, sign-in and actions (docs/operations/console.md). Every master serves it.
 *
 * A cookie alone never authorizes a change. An action needs a POST from this origin with the form token, which only
 * this console's pages contain.
 */

import { anonymousCaller, mayDo, reachOf } from "../../base/auth/access.ts";
import type { Audit } from "../../base/auth/audit.ts";
import { errorTable, HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { hashText } from "../../base/rendezvous.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { refuseCrossSiteRequest } from "../../io/http/foreign-pages.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { actionPage, commandLine, confirmedAction, previewOf } from "./action-page.ts";
import { browserScript } from "./browser-script.ts";
import { duration, empty, reasonOf } from "./components.ts";
import { costs, costsCsv } from "./costs.ts";
import { events } from "./events.ts";
import { address, type Html } from "./html.ts";
import { framedPage, logo, signInPage } from "./layout.ts";
import { load, loads } from "./loads.ts";
import { masters } from "./masters.ts";
import { model, models } from "./models.ts";
import { files, mounts } from "./mounts.ts";
import { overview, search } from "./overview.ts";
import { pods } from "./pods.ts";
import { rollouts } from "./rollouts.ts";
import { contextOf, type PageSessions, randomId } from "./sessions.ts";
import { sites } from "./sites.ts";
import { style } from "./style.ts";
import { teams } from "./teams.ts";
import { attempt, type Page, parameter, type View, type Visit } from "./view.ts";
import { waiting } from "./waits.ts";
import { worker, workers } from "./workers.ts";

const formBytesMax = 64 * 1024;
const lookupWaitMs = 3000;

export const views: ReadonlyMap<string, View> = new Map(
  Object.entries({
    "": overview,
    search,
    waits: waiting,
    models,
    model,
    pods,
    rollouts,
    sites,
    teams,
    loads,
    load,
    workers,
    worker,
    mounts,
    files,
    costs,
    events,
    masters,
  }),
);
const assets: ReadonlyMap<string, readonly [type: string, text: string]> = new Map([
  ["console.css", ["text/css; charset=utf-8", style]],
  ["console.js", ["text/javascript; charset=utf-8", browserScript]],
  ["console.svg", ["image/svg+xml", logo.text]],
]);
const assetsTag = hashText(style + browserScript, 0).toString(36);
const policy =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

export type ConsoleDependencies = {
  readonly handlers: Handlers<MasterMethods>;
  readonly openNames: (request: HttpRequest, context: RequestContext) => AsyncDisposable & { path: Visit["resolve"] };
  /** For the actions while access control is off, when the handlers record nothing. */
  readonly audit?: Audit | undefined;
  readonly sessions: PageSessions;
  readonly isAccessOn: () => boolean;
  readonly clock: Clock;
  readonly id: string;
  readonly version: string;
  /** The reason why this master cannot serve, if any. */
  readonly notReady: () => string | undefined;
  /** How long ago this master last had all committed changes. Undefined if it never had. */
  readonly stateAgeMs: () => number | undefined;
};

/** A visit, with what only the frame and the forms need. */
type Visitor = Visit & { readonly user: string | undefined; readonly formToken: string; readonly isAccessOn: boolean };

export class WebConsole {
  readonly #deps: ConsoleDependencies;
  /** For visitors without a session: access control is off, or they have a certificate or send a token. */
  readonly #formToken = randomId();

  constructor(dependencies: ConsoleDependencies) {
    this.#deps = dependencies;
  }

  /** Whether the request is for the console. */
  serves({ method, path }: HttpRequest): boolean {
    const name = path.slice(1);
    const isForm = ["action", "sign-in", "sign-out"].includes(name);
    if (method === "POST") return isForm;
    return (
      (method === "GET" || method === "HEAD") && (isForm || views.has(name) || assets.has(name) || name === "costs.csv")
    );
  }

  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const name = request.path.slice(1);
    const [type = "", text] = assets.get(name) ?? [];
    if (text !== undefined) return response.text(200, text, { "content-type": type, "cache-control": "max-age=86400" });
    const query = request.method === "POST" ? new URLSearchParams(await request.text(formBytesMax)) : request.query;
    // A browser keeps the address of a refused form.
    if (name.startsWith("sign-") && request.method !== "POST") return response.empty(303, { location: "./" });
    if (name === "sign-in") return this.#signIn(request, response, query);
    if (name === "sign-out") {
      refuseCrossSiteRequest(request, { hasCredential: true });
      return response.empty(303, { location: "./", "set-cookie": this.#deps.sessions.end(request.headers["cookie"]) });
    }
    let visitor: Visitor;
    try {
      visitor = await this.#visitor(request, name, query);
    } catch (error) {
      // Without access control there is nothing to sign in to.
      if (!isHeadpondError(error, "unauthenticated", "denied") || !this.#deps.isAccessOn()) throw error;
      const next = request.method === "POST" ? "" : request.target.slice(1);
      return sendPage(
        response,
        errorTable[error.code].httpStatus,
        signInPage(assetsTag, next, error.code === "denied" ? error.message : undefined),
      );
    }
    try {
      if (request.method === "POST") await this.#act(request, response, visitor);
      else if (name === "costs.csv") response.text(200, await costsCsv(visitor), csvHeaders);
      else
        sendPage(
          response,
          200,
          this.#framed(visitor, await (views.get(name)?.(visitor) ?? actionPage(visitor, visitor.formToken))),
        );
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      // A standby that cannot forward for this caller is healthy, and its page leads to the leader.
      const isStandby = error.code === "not-leader" && request.method !== "POST";
      const page = {
        title: isStandby ? "On the leader" : "Not available",
        section: name,
        body: empty(reasonOf(visitor, error)),
        isStatic: request.method === "POST",
      };
      sendPage(response, isStandby ? 200 : errorTable[error.code].httpStatus, this.#framed(visitor, page));
    }
  }

  async #visitor(request: HttpRequest, view: string, query: URLSearchParams): Promise<Visitor> {
    const { handlers: api, openNames, sessions, clock, id } = this.#deps;
    const session = sessions.find(request.headers["cookie"]);
    const context: RequestContext = contextOf(request, session);
    const cluster = await api.clusterStatus({}, context);
    const { isOn, caller, grants } = await api.identify({}, context);
    return {
      api,
      context,
      view,
      query,
      cluster,
      self: id,
      nowMs: clock.wallMs(),
      may: (right, path) =>
        !isOn ||
        (path === undefined ? reachOf(caller, right, grants).length > 0 : mayDo(caller, right, path as Path, grants)),
      resolve: async (...asked) => {
        await using names = openNames(request, context);
        return await names.path(...asked);
      },
      briefly: async (work) => {
        using deadline = timeoutSignal(clock, lookupWaitMs, { message: "its store has not answered yet" });
        return await untilAborted(work, deadline.signal);
      },
      user: session === undefined ? undefined : caller.name,
      formToken: session?.formToken ?? this.#formToken,
      isAccessOn: isOn,
    };
  }

  async #act(request: HttpRequest, response: HttpResponse, visitor: Visitor): Promise<void> {
    const { query, formToken, isAccessOn, user } = visitor;
    refuseCrossSiteRequest(request, { hasCredential: isAccessOn && user !== undefined });
    if (query.get("formToken") !== formToken) {
      throw new HeadpondError(
        "denied",
        "this form did not come from this console, or it has expired: open the action again",
      );
    }
    if (!query.has("confirmed")) return response.empty(303, { location: address("action", previewOf(query)) });
    try {
      const { run, command } = await confirmedAction(visitor);
      const result = await attempt(() => run(parameter(query, "requestId").slice(0, 64)));
      if (!isAccessOn) {
        const outcome = result instanceof HeadpondError ? result.code : "ok";
        const what = { action: parameter(query, "name"), target: commandLine(command), outcome } as const;
        this.#deps.audit?.record({ caller: anonymousCaller.name, from: request.remote, door: "master", ...what });
      }
      if (result instanceof HeadpondError) throw result;
      if (typeof result === "string") response.empty(303, { location: result });
      else sendPage(response, 200, this.#framed(visitor, result));
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      const page = await actionPage({ ...visitor, query: new URLSearchParams(previewOf(query)) }, formToken, error);
      sendPage(response, errorTable[error.code].httpStatus, this.#framed(visitor, page));
    }
  }

  async #signIn(request: HttpRequest, response: HttpResponse, form: URLSearchParams): Promise<void> {
    const token = form.get("token")?.trim() ?? "";
    // Only a view of this console, so that the form cannot redirect elsewhere.
    const next = /^[a-z]*(\?[\x21-\x7e]*)?$/.test(form.get("next") ?? "") ? (form.get("next") ?? "") : "";
    refuseCrossSiteRequest(request, { hasCredential: true });
    try {
      const { isOn } = await this.#deps.handlers.identify({ token }, contextOf(request));
      if (!isOn) refuseCrossSiteRequest(request);
    } catch (error) {
      if (!isHeadpondError(error, "unauthenticated")) throw error;
      return sendPage(response, 401, signInPage(assetsTag, next, error.message));
    }
    response.empty(303, { location: `./${next}`, "set-cookie": this.#deps.sessions.begin(token, request.isEncrypted) });
  }

  #framed({ cluster, view, query, user }: Visitor, page: Page): Html {
    const { id, version, notReady, stateAgeMs } = this.#deps;
    const reason = notReady();
    const ageMs = stateAgeMs();
    const age = ageMs === undefined ? "of unknown age" : `${duration(ageMs / 1000)} old`;
    const banners = [
      ...(reason === undefined ? [] : [`Not ready: ${reason}`]),
      ...(cluster.leader === undefined
        ? [`There is no leader. Files, mounts and models are shown as ${id} knows them, which is ${age}.`]
        : []),
    ];
    const typed = view === "search" ? (query.get("q") ?? "") : "";
    return framedPage(
      { clusterName: cluster.name, assetsTag, footer: `${id}, release ${version}`, search: typed, user, banners },
      page,
    );
  }
}

const csvHeaders = {
  "content-type": "text/csv; charset=utf-8",
  "content-disposition": 'attachment; filename="headpond-costs.csv"',
  "cache-control": "no-store",
};

function sendPage(response: HttpResponse, status: number, page: Html): void {
  response.text(status, page.text, {
    "content-type": "text/html; charset=utf-8",
    "content-security-policy": policy,
    "cache-control": "no-store",
  });
}
