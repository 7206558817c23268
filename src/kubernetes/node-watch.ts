/** Follows one Node through the API server. */

import type { V1Node } from "@kubernetes/client-node";
import { Informer, type InformerParts } from "./informer.ts";
import { isInitialized } from "./node-identity.ts";

export class NodeWatch {
  #onChange: (node: V1Node) => void = () => {};
  readonly #informer: Informer<V1Node>;
  readonly #first = Promise.withResolvers<void>();
  #node: V1Node | undefined;

  constructor(name: string, parts: InformerParts) {
    const { api, logger } = parts;
    const fieldSelector = `metadata.name=${name}`;
    const list = async () => {
      const nodes = await api.core.listNode({ fieldSelector });
      if (nodes.items.length === 0) logger.warn("waiting for the Node, which does not exist", { node: name });
      return nodes;
    };
    const onChange = (node: V1Node, change: string): void => {
      if (change === "delete") return;
      if (!isInitialized(node))
        return logger.info("waiting for the cloud provider to initialize the Node", { node: name });
      this.#node = node;
      this.#first.resolve();
      this.#onChange(node);
    };
    const source = { what: `the Node ${name}`, path: "/api/v1/nodes", fieldSelector, list, onChange };
    this.#informer = new Informer(source, parts);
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

  close(): Promise<void> {
    return this.#informer.close();
  }
}
