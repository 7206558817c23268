/** The command group `kubernetes`, to which several files add. */

import type { Command } from "commander";

export function kubernetesGroup(program: Command): Command {
  return (
    program.commands.find((command) => command.name() === "kubernetes") ??
    program.command("kubernetes").description("Run the parts of the Helm chart that use the Kubernetes API (advanced)")
  );
}
