/** `kubernetes controller`: reconciles `CachedModel` resources and Nodes. */

import { parseAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parseDurationMs } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import { kubernetesGroup } from "./group.ts";

export function addKubernetesController({ program, signal }: Commands): void {
  leaf(kubernetesGroup(program), "controller", "Run the controller", "headpond kubernetes controller", {
    details:
      "Turns CachedModel resources into policies and reports their status, labels the nodes that have a model, removes startup taints, and tells the masters about deleted nodes. It needs an administrator's certificate. Loads continue while it is stopped.",
  })
    .option(
      "--startup-timeout <duration>",
      "Remove a node's startup taint after this long, even if it is not ready",
      "10m",
    )
    .option("--startup-taint <key>", "Key of a startup taint to remove besides headpond.dev/not-ready")
    .option("--csi-driver <name>", "Keep a node's startup taint until this CSI driver is registered there")
    .option(
      "--follow-aliases",
      "Roll the workloads whose pods have the annotation headpond.dev/model when that name moves",
    )
    .option(
      "--workload-kinds <list>",
      "Resources that can follow besides Deployments and StatefulSets, as PLURAL.GROUP with commas (env: HEADPOND_WORKLOAD_KINDS)",
    )
    .option(
      "--group-labels <list>",
      "Pod labels whose value is the same for all ranks of one engine, with commas (env: HEADPOND_GROUP_LABELS)",
    )
    .option("--http <address>", "Listen address for health checks and metrics", "0.0.0.0:7086")
    .serve(signal, async (context, flags) => {
      const list = (name: string, variable: string): string[] =>
        String(flags[name] ?? process.env[variable] ?? "").match(/[^\s,]+/g) ?? [];
      const workloadKinds = list("workloadKinds", "HEADPOND_WORKLOAD_KINDS");
      const malformed = workloadKinds.find((each) => !/^[a-z0-9-]+(\.[a-z0-9-]+)+$/.test(each));
      if (malformed !== undefined)
        throw new HeadpondError(
          "invalid",
          `--workload-kinds has ${malformed}: write PLURAL.GROUP, such as rayclusters.ray.io`,
        );
      const options = {
        workloadKinds,
        groupLabels: list("groupLabels", "HEADPOND_GROUP_LABELS"),
        startupTimeoutMs: parseDurationMs(String(flags["startupTimeout"])),
        startupTaints: flags["startupTaint"] === undefined ? [] : [String(flags["startupTaint"])],
        csiDriver: flags["csiDriver"] as string | undefined,
        followsAliases: flags["followAliases"] === true,
        http: parseAddress(String(flags["http"])),
      };
      await (await import("./run-controller.ts")).runController(context, options);
    });
}
