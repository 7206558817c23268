/** Follows one Node through the API server, and reconnects for as long as it is open. */

import { ListWatch, type V1Node, Watch } from "@kubernetes/client-node";
import type { Clock, Timer } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import { type Kubernetes, kubernetesError } from "./api.ts";
import { isInitialized } from "./node-identity.ts";

const retryMs = 3000;

export class NodeWatch {
  #onChange: (node: V1Node) => void = () => {};
  readonly #informer: ListWatch<V1Node>;
  readonly #first = Promise.withResolvers<void>();
  #node: V1Node | undefined;
  #retry: Timer | undefined;
  #isClosed = false;

  constructor(name: string, parts: { readonly api: Kubernetes; readonly clock: Clock; readonly logger: Logger }) {
    const { api, clock, logger } = parts;
    const fieldSelector = `metadata.name=${name}`;
    const list = async () => {
      const nodes = await api.core.listNode({ fieldSelector });
      if (nodes.items.length === 0) logger.warn("waiting for the Node, which does not exist", { node: name });
      return nodes;
    };
    this.#informer = new ListWatch("/api/v1/nodes", new Watch(api.config), list, false, undefined, fieldSelector);
    let problem: string | undefined;
    const failed = (error: unknown): void => {
      if (this.#isClosed) return;
      const { message } = kubernetesError(`watch the Node ${name}`, error);
      if (message !== problem) logger.warn("the Kubernetes API failed; retrying", { error: message });
      problem = message;
      this.#retry?.clear();
      this.#retry = clock.timer(retryMs, () => void this.#informer.start().catch(failed));
    };
    this.#informer.on("error", failed);
    this.#informer.on("change", (node) => {
      problem = undefined;
      if (!isInitialized(node))
        return logger.info("waiting for the cloud provider to initialize the Node", { node: name });
      this.#node = node;
      this.#first.resolve();
      this.#onChange(node);
    });
    this.#informer.start().catch(failed);
  }

  /** The latest state. Waits for the first one. */
  async node(signal: AbortSignal): Promise<V1Node> {
    signal.throwIfAborted();
    const abort = (): void => this.#first.reject(signal.reason);
    signal.addEventListener("abort", abort, { once: true });
    await this.#first.promise.finally(() => signal.removeEventListener("abort", abort));
    return this.#node as V1Node;
  }

  /** Calls `listener` with the latest state, and with each later one. */
  follow(listener: (node: V1Node) => void): void {
    this.#onChange = listener;
    if (this.#node !== undefined) listener(this.#node);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#retry?.clear();
    await this.#informer.stop();
  }
}
