/** A local copy of a list of Kubernetes objects. It follows the API server, and reconnects for as long as it is open. */

import { type KubernetesListObject, type KubernetesObject, ListWatch, Watch } from "@kubernetes/client-node";
import type { Clock, Timer } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import { type Kubernetes, kubernetesError } from "./api.ts";

const retryMs = 3000;
/** A new connection first replays the changes that were missed. */
const replayMs = 1000;
const pageSize = 100;

export type InformerParts = { readonly api: Kubernetes; readonly clock: Clock; readonly logger: Logger };

export type InformerSource<T extends KubernetesObject> = {
  /** Names the objects in errors, e.g. `the Nodes`. */
  readonly what: string;
  readonly path: string;
  readonly fieldSelector?: string;
  /** A watch that has been quiet for this long is renewed, which shows that it is current. Default: 30 s. */
  readonly quietMs?: number;
  readonly list: (page: { limit: number; _continue?: string }) => Promise<KubernetesListObject<T>>;
  /** Returns what is stored of an object, which must include its name, namespace and resource version. */
  readonly reduce?: (object: T) => T;
  readonly onChange: (object: T, change: "add" | "update" | "delete") => void;
};

export class Informer<T extends KubernetesObject> {
  readonly #watch: ListWatch<T>;
  readonly #reduce: (object: T) => T;
  readonly #clock: Clock;
  /** Monotonic time at which the objects were last known to be current. */
  #currentMs: number;
  #problem: string | undefined;
  #retry: Timer | undefined;
  #hasListed = false;
  #isClosed = false;

  constructor(
    { what, path, fieldSelector, quietMs, list, reduce = (object) => object, onChange }: InformerSource<T>,
    { api, clock, logger }: InformerParts,
  ) {
    const watch = new Watch(api.config);
    const connect = watch.watch.bind(watch);
    if (quietMs !== undefined) Object.assign(watch, { requestTimeoutMs: quietMs });
    this.#clock = clock;
    this.#currentMs = clock.monotonicMs();
    watch.watch = async (url, query, onEvent, onEnd) => {
      let hasReplayed = false;
      const onReduced = (type: string, object: T): void => {
        if (hasReplayed && type !== "ERROR") this.#currentMs = clock.monotonicMs();
        onEvent(type, type === "ERROR" ? object : reduce(object));
      };
      const connection = await connect(url, query, onReduced, onEnd);
      if (!connection.signal.aborted) {
        this.#problem = undefined;
        const replay = clock.timer(replayMs, () => {
          hasReplayed = true;
          this.#currentMs = clock.monotonicMs();
        });
        connection.signal.addEventListener("abort", () => replay.clear());
      }
      if (this.#isClosed) connection.abort();
      return connection;
    };
    this.#reduce = reduce;
    this.#watch = new ListWatch(path, watch, () => listInPages(list, reduce), false, undefined, fieldSelector);
    const failed = (error: unknown): void => {
      if (this.#isClosed) return;
      const { message } = kubernetesError(`watch ${what}`, error);
      if (message !== this.#problem) logger.warn("the Kubernetes API failed; retrying", { error: message });
      this.#problem = message;
      this.#retry?.clear();
      this.#retry = clock.timer(retryMs, () => void this.#watch.start().catch(failed));
    };
    this.#watch.on("error", failed);
    for (const change of ["add", "update", "delete"] as const) {
      this.#watch.on(change, (object) => onChange(object, change));
    }
    this.#watch.start().catch(failed);
  }

  /** Undefined until the first list has arrived. While the API server is down, the last known objects. */
  get objects(): readonly T[] | undefined {
    this.#hasListed ||= this.#watch.latestResourceVersion() !== "";
    return this.#hasListed ? this.#watch.list() : undefined;
  }

  /** The time since the objects were last known to be current. A connection can hang without any error. */
  get ageMs(): number {
    return this.#clock.monotonicMs() - this.#currentMs;
  }

  /** Why the objects are unknown or may be outdated. */
  get problem(): string | undefined {
    return this.#problem;
  }

  /** Updates one of `objects` with the response to a conditional write, so that no reader has to wait for the watch. */
  noteWritten(object: T, written: T): void {
    Object.assign(object, this.#reduce(written));
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#retry?.clear();
    await this.#watch.stop();
  }
}

/** Only one page of complete objects is in memory at a time. */
async function listInPages<T extends KubernetesObject>(
  list: InformerSource<T>["list"],
  reduce: (object: T) => T,
): Promise<KubernetesListObject<T>> {
  const items: T[] = [];
  for (let next: string | undefined; ;) {
    const page = await list({ limit: pageSize, ...(next && { _continue: next }) });
    for (const item of page.items) items.push(reduce(item));
    // The library renames this field, except in lists of custom objects.
    next = page.metadata?._continue ?? (page.metadata as { continue?: string } | undefined)?.continue;
    if (!next) return { ...page, items };
  }
}
