/** Starts a worker that takes its name, location and labels from a Kubernetes Node (`worker.node`). */

import type { Config } from "../base/config.ts";
import { connectToKubernetes } from "../kubernetes/api.ts";
import { labelsOfNode, placeOfNode } from "../kubernetes/node-identity.ts";
import { NodeWatch } from "../kubernetes/node-watch.ts";
import type { Runtime, Served } from "./serve.ts";
import { serveWorker } from "./serve-worker.ts";

/** Waits for the Node. The location is fixed at the start, and the labels follow the Node. */
export async function serveNodeWorker(
  name: string,
  config: Config,
  runtime: Runtime,
  signal: AbortSignal,
): Promise<Served> {
  const watch = new NodeWatch(name, { ...runtime, api: connectToKubernetes() });
  try {
    const node = await watch.node(signal);
    const identity = {
      "worker.id": config["worker.id"] ?? name,
      "worker.place": placeOfNode(node, config["worker.place"]),
      "worker.labels": labelsOfNode(node, config["worker.labels"]),
    };
    const served = await serveWorker({ ...config, ...identity }, runtime);
    watch.follow((changed) => served.setLabels(labelsOfNode(changed, config["worker.labels"])));
    const close = async (): Promise<void> => {
      await watch.close();
      await served.close();
    };
    return { ...served, close };
  } catch (error) {
    await watch.close();
    throw error;
  }
}
