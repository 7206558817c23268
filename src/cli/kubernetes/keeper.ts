/** `kubernetes keeper`: holds the FUSE mounts of a node's lazy volumes. */

import { type Commands, leaf } from "../core/command.ts";
import { kubernetesGroup } from "./group.ts";

export function addKubernetesKeeper({ program, signal }: Commands): void {
  const example = "headpond kubernetes keeper --socket /mnt/nvme0/headpond/fuse.sock";
  leaf(kubernetesGroup(program), "keeper", "Hold the FUSE mounts of lazy volumes", example, {
    isCluster: true,
    details:
      "Mounts models for this node's CSI driver, and keeps the mounts alive while the worker restarts. It needs the privilege to mount, and the node's PID namespace. A second keeper takes the mounts over without interrupting them. Stopping it unmounts nothing.",
  })
    .requiredOption("--socket <path>", "The worker's fuse.sock")
    .option(
      "--run-dir <dir>",
      "Directory of the mounts and sockets: the driver's --keeper-dir (default: /run/headpond)",
    )
    .option("-o, --option <options>", "Options of new mounts, as for fuse mount: passthrough, prefetch and timeout")
    .option("--http <address>", "Listen address for health checks and metrics", "0.0.0.0:7087")
    .serve(signal, async (context, flags) => {
      const { runKeeper } = await import("./run-keeper.ts");
      await runKeeper(context, {
        socket: String(flags["socket"]),
        runDirectory: flags["runDir"] as string | undefined,
        mountOptions: String(flags["option"] ?? ""),
        http: String(flags["http"]),
      });
    });
}
