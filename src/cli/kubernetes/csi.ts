/** `kubernetes csi`: runs the CSI driver beside a worker. */

import { hostname } from "node:os";
import { parseSizeSetting } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import { startError, whenStopped } from "../roles.ts";
import { kubernetesGroup } from "./group.ts";

export function addKubernetesCsi({ program, signal }: Commands): void {
  leaf(kubernetesGroup(program), "csi", "Run the CSI driver", "headpond kubernetes csi --config headpond.yaml", {
    details:
      "Mounts models into this node's pods as read-only volumes. It needs the configuration, certificate and cache directories of this node's worker, and the privilege to mount. Stopping it does not affect mounted volumes.",
  })
    .option("--kubelet-dir <path>", "The kubelet's root directory, at the same path as on the node", "/var/lib/kubelet")
    .option("--keeper-dir <path>", "The directory of this node's keeper. Enables volumes with mode: lazy")
    .option("--compile-caches <size>", "Restore and save the compile cache volumes of pods, each of at most this size")
    .option("--follow-aliases", "Mount the commits in the annotations of pods. Needs a controller with the same option")
    .option(
      "--group-labels <list>",
      "As for the controller. Ranks must follow a moving name. Without it, every following pod waits for the controller (env: HEADPOND_GROUP_LABELS)",
    )
    .option("--node <name>", "Name of this Kubernetes node (default: the host name)")
    .option("--http <address>", "Listen address for health checks and metrics", "0.0.0.0:7085")
    .option("--mirror <address>", "Listen address of the pods' Hub mirrors, which are at /pods/POD_UID (default: none)")
    .serve(signal, async (context, flags) => {
      const { serveCsi } = await import("./serve-csi.ts");
      const groupLabels = (flags["groupLabels"] as string | undefined) ?? process.env["HEADPOND_GROUP_LABELS"];
      const driver = await serveCsi(context, {
        kubeletDirectory: String(flags["kubeletDir"]).replace(/(?<!\/)\/+$/, ""),
        keeperDirectory: flags["keeperDir"] as string | undefined,
        compileCacheBytes:
          flags["compileCaches"] === undefined ? undefined : parseSizeSetting(String(flags["compileCaches"])),
        followsAliases: flags["followAliases"] === true,
        groupLabels: groupLabels?.split(/[\s,]+/).filter(Boolean),
        nodeName: String(flags["node"] ?? hostname()),
        http: String(flags["http"]),
        mirror: flags["mirror"] as string | undefined,
      }).catch((error: unknown) => {
        throw startError(error);
      });
      const { endpoints } = driver;
      context.output.message({ event: "ready", endpoints }, `ready: ${endpoints.csi}; Ctrl-C stops`);
      await whenStopped(signal);
      await driver.close();
    });
}
