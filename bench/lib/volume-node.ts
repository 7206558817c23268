/** The CSI driver and its keeper beside a node of start-rig.ts, in a mount namespace. The benchmark is the kubelet. */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { MountNamespace } from "../../src/testing/fuse/mount-namespace.ts";
import { CsiNode } from "../../src/testing/kubernetes/csi-node.ts";
import { startRole } from "../../src/testing/processes/role-process.ts";
import type { startNode } from "./start-rig.ts";

/** `directory` is that of the node. `prefix` runs a command where it sees the volumes. */
export async function startDriver(directory: string, { masters, data }: Awaited<ReturnType<typeof startNode>>) {
  await using stack = new AsyncDisposableStack();
  const namespace = stack.use(await MountNamespace.open());
  const { prefix } = namespace;
  const [cache, kubelet] = [join(directory, "worker-1"), join(directory, "kubelet")];
  const keeperDirectory = join(kubelet, "keeper");
  await mkdir(join(kubelet, "plugins_registry"), { recursive: true });
  await namespace.run(["mount", "--bind", "--make-shared", kubelet, kubelet]);
  const worker = { masters, data, files: "ready", dirs: [{ path: cache }] };
  await writeFile(join(directory, "worker-0.yaml"), JSON.stringify({ worker }));
  const launch = { prefix, args: ["--keeper-dir", keeperDirectory] };
  const driver = new CsiNode({ directory }, kubelet, { HEADPOND_HUB_ENDPOINT: "off" }, launch);
  await driver.restartDriver();
  stack.defer(() => driver.driver?.process.stop("SIGKILL"));
  const options = ["--socket", join(cache, "fuse.sock"), "--run-dir", keeperDirectory, "--http", "127.0.0.1:0"];
  const keeper = await startRole("keeper", ["kubernetes", "keeper", ...options], { prefix: driver.containerPrefix });
  stack.defer(() => keeper.process.stop("SIGKILL"));
  const started = stack.move();
  return {
    prefix,
    target: driver.targetOf("pod"),
    publish: (attributes: object) => driver.publish("pod", attributes, { timeoutMs: 600_000 }),
    [Symbol.asyncDispose]: () => started.disposeAsync(),
  };
}
