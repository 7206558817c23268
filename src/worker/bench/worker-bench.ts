/** A worker's part in `headpond bench`: reports facts about itself, and runs one measurement at a time. */

import { defined } from "../../base/defined.ts";
import { type PriceView, regionOf } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { parsePath } from "../../base/path.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { cpuTimes, usableCpus } from "../../io/system/cpu-times.ts";
import type { WorkerFacts } from "../../rpc/bench-schemas.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { WorkerMethods } from "../../rpc/worker-service.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import { probeDisks } from "./disk-probe.ts";
import { LinkProbe, type LinkProbeDependencies } from "./link-probe.ts";
import { type OriginProbeDependencies, probeOrigin } from "./origin-probe.ts";

/** Threads that are started in advance, and how long that may take. */
const startedThreadsMax = 32;
const threadStartMs = 10_000;

type Request<K extends keyof WorkerMethods> = RequestOf<WorkerMethods[K]>;
type Reply<K extends keyof WorkerMethods> = Promise<ReplyOf<WorkerMethods[K]>>;

export type WorkerBenchDependencies = LinkProbeDependencies &
  OriginProbeDependencies & {
    readonly prices: PriceView;
    readonly fetcher: Pick<Fetcher, "pendingBytes">;
    /** The worker exports models, so it keeps each in one cache directory. */
    readonly keepsModelsTogether: boolean;
  };

export class WorkerBench {
  readonly #deps: WorkerBenchDependencies;
  readonly #link: LinkProbe;
  #isMeasuring = false;

  constructor(dependencies: WorkerBenchDependencies) {
    this.#deps = dependencies;
    this.#link = new LinkProbe(dependencies);
  }

  async inspect({ mounts, startsThreads, path }: Request<"benchInspect">, signal: AbortSignal): Promise<WorkerFacts> {
    const { cache, threads, tls, members, prices, keepsModelsTogether } = this.#deps;
    if (startsThreads) await this.#startThreads(signal);
    const free = cache.directories.filter(({ state }) => state === "healthy").map(({ freeBytes }) => freeBytes);
    // A model that is kept together may go to any directory, and would evict there.
    const freeBytes = free.length === 0 ? 0 : keepsModelsTogether ? Math.min(...free) : Math.max(...free);
    const originDollarsPerGb = this.#originPrice(mounts);
    const pendingBytes = path === undefined ? undefined : this.#deps.fetcher.pendingBytes(parsePath(path));
    return {
      cpus: usableCpus(),
      threads: threads.countMax,
      hasTls: tls !== undefined,
      freeBytes: Math.floor(freeBytes),
      keepsModelsTogether,
      ...defined({ originDollarsPerGb, pendingBytes }),
      zoneDollarsPerGb: prices.current.betweenZones(regionOf(members.domain)),
      cpu: cpuTimes(),
    };
  }

  disks({ bytesMax, durationMs }: Request<"benchDisks">, signal: AbortSignal): Reply<"benchDisks"> {
    const { cache, clock } = this.#deps;
    return this.#alone(() => probeDisks(cache.directories, bytesMax, { clock, durationMs, signal }));
  }

  link({ from, bytesMax, durationMs }: Request<"benchLink">, signal: AbortSignal): Reply<"benchLink"> {
    return this.#alone(() => this.#link.receive(from, bytesMax, durationMs, signal));
  }

  origin({ ranges, durationMs }: Request<"benchOrigin">, signal: AbortSignal): Reply<"benchOrigin"> {
    return this.#alone(() => probeOrigin(this.#deps, ranges, durationMs, signal));
  }

  /** The sending side of another worker's link measurement. */
  serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    return this.#link.serve(request, response);
  }

  async #alone<T>(measure: () => Promise<T>): Promise<T> {
    if (this.#isMeasuring) {
      const message = `worker ${this.#deps.members.self} is running another measurement: try again when it has ended`;
      throw new HeadpondError("overloaded", message);
    }
    this.#isMeasuring = true;
    try {
      return await measure();
    } finally {
      this.#isMeasuring = false;
    }
  }

  #originPrice(mounts: readonly MountId[]): number | undefined {
    const { prices, stores, members } = this.#deps;
    const each = mounts.map((mount) => prices.current.price(stores.locationOf(mount), members.domain, "store"));
    return each.every((price) => price !== undefined) ? Math.max(0, ...each) : undefined;
  }

  /** The pool starts a thread whenever all of its threads seem busy. */
  async #startThreads(signal: AbortSignal): Promise<void> {
    const { threads, clock } = this.#deps;
    const untilMs = clock.monotonicMs() + threadStartMs;
    const ready = new Set<unknown>();
    while (ready.size < Math.min(threads.countMax, startedThreadsMax) && clock.monotonicMs() < untilMs) {
      const thread = threads.pick(() => 1);
      if (thread === undefined || ready.has(thread)) await clock.sleep(5, signal);
      else ready.add(thread);
    }
  }
}
