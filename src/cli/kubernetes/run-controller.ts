/** Assembles the controller, and runs it until the command is stopped. */

import { setFlagsFromString } from "node:v8";
import { type Address, formatAddress } from "../../base/address.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { connect } from "../../client/connect.ts";
import { type HttpHandler, HttpServer } from "../../io/http/server.ts";
import { connectToKubernetes, reuseConnections } from "../../kubernetes/api.ts";
import { ApiObjects } from "../../kubernetes/controller/api-objects.ts";
import { Controller } from "../../kubernetes/controller/controller.ts";
import { ControllerMetrics } from "../../kubernetes/controller/metrics.ts";
import { ApiWorkloads, type WorkloadOptions } from "../../kubernetes/following/api-workloads.ts";
import { WorkloadFollower } from "../../kubernetes/following/follower.ts";
import { FollowingMetrics } from "../../kubernetes/following/metrics.ts";
import { makeMetrics, makeRuntime } from "../../server/serve.ts";
import type { Context } from "../core/context.ts";

type Options = WorkloadOptions & {
  readonly startupTimeoutMs: number;
  readonly startupTaints: readonly string[];
  readonly http: Address;
};

export async function runController(
  context: Context,
  { startupTimeoutMs, startupTaints, http, ...following }: Options,
): Promise<void> {
  // V8 sizes its heap for the node's memory, and would let the garbage of the passes grow far beyond the pod's request.
  setFlagsFromString("--semi-space-growth-factor=1 --heap-growing-percent=30");
  const api = connectToKubernetes();
  const runtime = makeRuntime(context.loadConfig().config);
  const { clock, logger, network, nodeToken } = runtime;
  reuseConnections(api, clock);
  const { signal, timeoutMs } = context;
  const registry = makeMetrics(runtime);
  await using client = connect({
    masters: context.masters(),
    clientName: "Kubernetes controller",
    clock,
    network,
    logger,
    timeoutMs,
    ...defined({ token: nodeToken }),
    // Creating a resource must not end an upgrade's rollback.
    raiseFeatureLevel: false,
    // The kubelet starts the controller again.
    onClusterReplaced: runtime.onFatal,
  });
  const objects = new ApiObjects({
    api,
    clock,
    logger,
    csiDriver: following.csiDriver,
    onChange: (): void => controller.wake(),
    onNodeDeleted: (name): void => controller.nodeDeleted(name),
  });
  const workloads = new ApiWorkloads({ api, clock, logger, ...following, onChange: (): void => follower.wake() });
  const follower = new WorkloadFollower({
    objects: workloads,
    client,
    followsAliases: following.followsAliases,
    metrics: new FollowingMetrics(registry),
    clock,
    logger,
    signal,
  });
  const metrics = new ControllerMetrics(registry);
  const controller = new Controller({
    objects,
    follower,
    client,
    startupTimeoutMs,
    startupTaints,
    metrics,
    clock,
    logger,
    signal,
  });
  const handler: HttpHandler = async ({ path }, response) => {
    if (path === "/metrics") return response.text(200, await registry.text(), { "content-type": registry.contentType });
    if (path === "/healthz") return response.text(200, "ok\n");
    if (path !== "/readyz") throw new HeadpondError("not-found", `${path.slice(0, 200)}: there is nothing here`);
    if (objects.cachedModels !== undefined && objects.nodes !== undefined) return response.text(200, "ok\n");
    return response.text(503, "waiting for the Kubernetes API: see the log\n");
  };
  const server = new HttpServer({ clock, logger, handler });
  try {
    const endpoints = { http: `http://${formatAddress(await server.listen(http))}` };
    context.output.message({ event: "ready", endpoints }, `ready: ${endpoints.http}; Ctrl-C stops`);
    await Promise.all([controller.run(), follower.run()]);
  } finally {
    await Promise.all([objects.close(), workloads.close(), server.close(0)]);
  }
}
