/** `kubernetes forget-workloads`: removes the workloads that an uninstalled controller has reported. */

import { type Commands, leaf } from "../core/command.ts";
import { kubernetesGroup } from "./group.ts";

export function addKubernetesForgetWorkloads({ program, signal }: Commands): void {
  leaf(
    kubernetesGroup(program),
    "forget-workloads",
    "Stop rollouts from waiting for the workloads of a removed controller",
    "headpond kubernetes forget-workloads",
    {
      details:
        "The masters remember the workloads that follow an alias until the controller reports that they are gone. Run this after you have uninstalled the controller. One that still runs reports its workloads again within seconds.",
      isCluster: true,
    },
  ).run(signal, async (context) => {
    await context.client().reportWorkloads({ rows: [] }, { signal: context.signal });
    context.output.message({ event: "forgotten" }, "the masters have forgotten all workloads");
  });
}
