/** The routes of the JSON API that read by GET. Each is a shorter way to call an RPC method. */

import { ClusterStatus } from "../../base/cluster.ts";
import { egressGroupings } from "../../base/egress/egress.ts";
import { HeadpondError } from "../../base/errors.ts";
import { FileStatus } from "../../base/file.ts";
import type { JobId } from "../../base/ids.ts";
import { parseMoment } from "../../base/moments.ts";
import { baseName } from "../../base/path.ts";
import { Type } from "../../base/schema.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import { ChangeEvent } from "../../rpc/master/namespace-reads.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import { type Exchange, query, type Route, required } from "./route.ts";

const { methods } = masterService;
const listLimitMax = 10_000;
/** An idle stream sends a comment this often, so that proxies keep it open. */
const eventsIdleMs = 15_000;
const nameOrPath = "a model's name or a path";

export function getRoutes(clock: Clock): Route[] {
  const routes: Omit<Route, "method">[] = [
    {
      path: "/api/v1/cluster",
      operationId: "getCluster",
      summary: "Masters and workers.",
      reply: methods.clusterStatus.reply,
      serve: ({ handlers, context }) => handlers.clusterStatus({}, context),
    },
    {
      path: "/api/v1/members",
      operationId: "getMembers",
      summary: "The masters, with their roles and progress.",
      reply: methods.members.reply,
      serve: ({ handlers, context }) => handlers.members({}, context),
    },
    {
      path: "/api/v1/workers",
      operationId: "getWorkers",
      summary: "Workers.",
      reply: Type.Object({ workers: ClusterStatus.properties.workers }),
      serve: async ({ handlers, context }) => ({ workers: (await handlers.clusterStatus({}, context)).workers }),
    },
    {
      path: "/api/v1/mounts",
      operationId: "getMounts",
      summary: "The mount table, without secrets.",
      reply: methods.mounts.reply,
      serve: ({ handlers, context }) => handlers.mounts({}, context),
    },
    {
      path: "/api/v1/models",
      operationId: "getModels",
      summary: "Models, and their state, last use and protection on each worker.",
      query: {
        path: `${nameOrPath}: only models at or below it`,
        worker: "a worker's id, host or address: only what it caches",
        limit: "maximum number of results",
        after: "the `next` of the previous page",
      },
      reply: methods.models.reply,
      serve: ({ request, handlers, context }) =>
        handlers.models(
          optional({
            path: query(request, "path"),
            worker: query(request, "worker"),
            after: query(request, "after"),
            limit: limitOf(request),
            withUse: true,
          }),
          context,
        ),
    },
    {
      path: "/api/v1/why",
      operationId: "getWhy",
      summary: "Why readers, loads and rollouts are waiting, most urgent first.",
      query: {
        path: nameOrPath,
        worker: "a worker's id, host or address",
        client: "a pod, IP address or caller",
        job: "a job id",
        limit: "maximum entries",
      },
      reply: methods.why.reply,
      serve: ({ request, handlers, context }) => handlers.why(whyRequest(request), context),
    },
    {
      path: "/api/v1/estimate",
      operationId: "getEstimate",
      summary: "The seconds and dollars until a model is READY, per worker and region.",
      query: {
        path: `required: ${nameOrPath}`,
        to: "workers to consider",
        weights: "auto, all, onnx, safetensors or gguf:QUANT",
        replicas: "also choose this many workers",
        base: `${nameOrPath}: the base of deltas between regions`,
      },
      reply: methods.estimate.reply,
      serve: ({ request, handlers, context }) => handlers.estimate(estimateRequest(request), context),
    },
    {
      path: "/api/v1/jobs",
      operationId: "getJobs",
      summary: "Load jobs, the newest first.",
      query: { limit: "maximum number of results" },
      reply: methods.jobs.reply,
      serve: ({ request, handlers, context }) => handlers.jobs(optional({ limit: limitOf(request) }), context),
    },
    {
      path: "/api/v1/egress",
      operationId: "getEgress",
      summary: "Traffic between locations and its cost. Default: the current month, grouped by model.",
      query: {
        by: `${egressGroupings.join(", ")}; several with commas`,
        since: "7d, 2026-12, 2026-12-01 or 2026-12-01T14:00Z, in UTC",
        until: "the same; a day or a month counts as a whole",
        path: `${nameOrPath}: only models and mounts at or below it`,
      },
      reply: methods.egress.reply,
      serve: ({ request, handlers, context }) => handlers.egress(egressRequest(request, clock.wallMs()), context),
    },
    {
      path: "/api/v1/journal",
      operationId: "getJournal",
      summary: "The journal's status.",
      reply: methods.journalStatus.reply,
      serve: ({ handlers, context }) => handlers.journalStatus({}, context),
    },
    {
      path: "/api/v1/fs/stat",
      operationId: "getStat",
      summary: "One file or directory.",
      query: { path: "required: its path" },
      reply: methods.stat.reply,
      serve: ({ request, handlers, context }) => handlers.stat({ path: required(request, "path") }, context),
    },
    {
      path: "/api/v1/fs/list",
      operationId: "getList",
      summary: "Children of a directory.",
      query: {
        path: "required: its path",
        limit: `maximum number of entries (default 1000, at most ${listLimitMax})`,
        after: "only names after this one: the `next` of the previous page",
      },
      reply: Type.Object({ entries: Type.Array(FileStatus), next: Type.Optional(Type.String()) }),
      serve: listChildren,
    },
    {
      path: "/api/v1/events",
      operationId: "getEvents",
      summary: "Changes of the namespace as server-sent events.",
      query: { path: "at or below", from: "index to begin at" },
      reply: ChangeEvent,
      contentType: "text/event-stream",
      serve: (exchange) => sendEvents(exchange, clock),
    },
  ];
  return routes.map((route) => ({ ...route, method: "GET" }));
}

function whyRequest(request: HttpRequest): RequestOf<MasterMethods["why"]> {
  const id = query(request, "job");
  return optional({
    path: query(request, "path"),
    worker: query(request, "worker"),
    client: query(request, "client"),
    job: id === undefined ? undefined : (wholeNumber("job", id) as JobId),
    limit: limitOf(request),
  });
}

function estimateRequest(request: HttpRequest): RequestOf<MasterMethods["estimate"]> {
  const count = query(request, "replicas");
  const weights = query(request, "weights");
  return optional({
    path: required(request, "path"),
    to: query(request, "to"),
    base: query(request, "base"),
    replicas: count === undefined ? undefined : wholeNumber("replicas", count),
    selection: weights === undefined ? undefined : { weights },
  });
}

function egressRequest(request: HttpRequest, nowMs: number): RequestOf<MasterMethods["egress"]> {
  const words = query(request, "by")?.split(",") ?? [];
  const by = words.map((word) => {
    const group = egressGroupings.find((each) => each === word.trim());
    if (group !== undefined) return group;
    throw new HeadpondError("invalid", `by=${word.slice(0, 40)}: take ${egressGroupings.join(", ")}`);
  });
  const since = query(request, "since");
  const until = query(request, "until");
  return optional({
    by: by.length === 0 ? undefined : by,
    sinceMs: since === undefined ? undefined : parseMoment(since, nowMs, "start"),
    untilMs: until === undefined ? undefined : parseMoment(until, nowMs, "end"),
    path: query(request, "path"),
  });
}

async function listChildren({ request, handlers, context }: Exchange): Promise<unknown> {
  const limit = limitOf(request) ?? 1000;
  const entries: FileStatus[] = [];
  const asked = optional({ path: required(request, "path"), limit: limit + 1, afterName: query(request, "after") });
  for await (const page of handlers.list(asked, context)) entries.push(...page.entries);
  const last = entries.length > limit ? entries[limit - 1] : undefined;
  return { entries: entries.slice(0, limit), ...(last && { next: baseName(last.path) }) };
}

async function sendEvents({ request, response, handlers, context }: Exchange, clock: Clock): Promise<void> {
  const fromText = query(request, "from") ?? request.headers["last-event-id"];
  const fromIndex = fromText === undefined ? undefined : wholeNumber("from", fromText);
  const items = handlers.watch(optional({ path: query(request, "path") ?? "/", fromIndex }), context);
  let idle: ReturnType<typeof setIdle> | undefined;
  try {
    for await (const { events, index } of items) {
      // The first item comes at once. Waiting for it lets a refusal set the status.
      if (idle === undefined) {
        response.head(200, { "content-type": "text/event-stream", "cache-control": "no-store" });
        response.flushHead();
        if (request.method === "HEAD") break;
        idle = setIdle(clock, () => response.write(Buffer.from(": idle\n\n")));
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
