/**
 * Records events on pods and their workloads, as `kubectl describe` shows them. Best effort: it never delays or fails its caller.
 * A repeated event updates one object, so that a long load does not fill the API server with progress reports.
 */

import type { CoreV1Api, CoreV1Event } from "@kubernetes/client-node";
import { BoundedMap } from "../base/bounded-map.ts";
import type { Clock } from "../io/clock.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { Logger } from "../io/logger.ts";

const podEventLimits = {
  /** Events that wait to be sent, and sent events that are remembered for updates. */
  eventsMax: 1024,
  /** The API server's limit for a message. */
  messageLengthMax: 1024,
};

export type PodReference = { readonly namespace: string; readonly name: string; readonly uid: string };

/** Without `kind`, a pod. */
type Subject = PodReference & { readonly apiVersion?: string; readonly kind?: string };

export type PodEvent = {
  /** An event replaces the message of an earlier one with the same subject and reason. */
  readonly subject: string;
  readonly type: "Normal" | "Warning";
  readonly reason: string;
  readonly message: string;
};

export interface PodEvents {
  record(pod: Subject, event: PodEvent): void;
}

type Dependencies = {
  readonly api: Pick<CoreV1Api, "createNamespacedEvent" | "patchNamespacedEvent">;
  readonly source: { readonly component: string; readonly host: string };
  readonly clock: Clock;
  readonly logger: Logger;
};

type Pending = { readonly pod: Subject; readonly event: PodEvent };

export class ApiPodEvents implements PodEvents {
  readonly #deps: Dependencies;
  /** By the name of the event object. */
  readonly #pending = new BoundedMap<string, Pending>({ entriesMax: podEventLimits.eventsMax });
  readonly #counts = new BoundedMap<string, number>({ entriesMax: podEventLimits.eventsMax });
  #isSending = false;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  record(pod: Subject, event: PodEvent): void {
    const hash = digestHex("sha256", `${pod.uid} ${event.subject} ${event.reason}`).slice(0, 16);
    this.#pending.set(`${pod.name.slice(0, 200).replace(/[.-]+$/, "")}.${hash}`, { pod, event });
    if (!this.#isSending) void this.#sendAll();
  }

  /** Never rejects. */
  async #sendAll(): Promise<void> {
    this.#isSending = true;
    for (let [next] = this.#pending; next !== undefined; [next] = this.#pending) {
      const [name, pending] = next;
      this.#pending.delete(name);
      await this.#send(name, pending).catch((error: unknown) => {
        this.#deps.logger.warn("could not record an event", { name, error: String(error).slice(0, 300) });
      });
    }
    this.#isSending = false;
  }

  async #send(name: string, { pod: { namespace, ...pod }, event: { type, reason, ...event } }: Pending): Promise<void> {
    const { api, source, clock } = this.#deps;
    const { apiVersion = "v1", kind = "Pod" } = pod;
    const count = (this.#counts.get(name) ?? 0) + 1;
    this.#counts.set(name, count);
    const now = new Date(clock.wallMs());
    const changes = { message: event.message.slice(0, podEventLimits.messageLengthMax), count, lastTimestamp: now };
    const body: CoreV1Event = {
      metadata: { name, namespace },
      involvedObject: { apiVersion, kind, namespace, name: pod.name, uid: pod.uid },
      type,
      reason,
      source,
      reportingComponent: source.component,
      reportingInstance: source.host,
      firstTimestamp: now,
      ...changes,
    };
    const patch = Object.entries(changes).map(([field, value]) => ({ op: "add", path: `/${field}`, value }));
    const create = () => api.createNamespacedEvent({ namespace, body });
    const update = () => api.patchNamespacedEvent({ namespace, name, body: patch });
    // An event expires after an hour (404), and may be left from before a restart (409).
    const [first, second] = count === 1 ? [create, update] : [update, create];
    await first().catch((error: unknown) => {
      if (![404, 409].includes((error as { code?: number }).code ?? 0)) throw error;
      return second();
    });
  }
}
