/**
 * The command tree: `headpond GROUP VERB [ARGS] [--flags]`. Each file in this folder registers one command or group.
 * Only the files that a command line needs are loaded, because scripts may run a command thousands of times.
 */

import { Command } from "commander";
import { version } from "../server/version.ts";
import type { Commands } from "./core/command.ts";
import { groupCommands, helpLayout } from "./core/help.ts";
import { explainWrongCommands } from "./core/unknown-command.ts";

type CommandFile = {
  /** The top-level commands and groups that the file adds to. */
  readonly names: readonly string[];
  readonly load: () => Promise<(commands: Commands) => void>;
};

/** In the order of the help. */
const commandFiles: readonly CommandFile[] = [
  { names: ["up"], load: async () => (await import("./up.ts")).addUp },
  { names: ["master", "worker"], load: async () => (await import("./roles.ts")).addRoles },
  { names: ["format"], load: async () => (await import("./journal/format.ts")).addFormat },
  { names: ["mount", "unmount", "mounts"], load: async () => (await import("./mount.ts")).addMount },
  { names: ["fs"], load: async () => (await import("./fs/list.ts")).addFsList },
  { names: ["fs"], load: async () => (await import("./fs/read.ts")).addFsRead },
  { names: ["fs"], load: async () => (await import("./fs/change.ts")).addFsChange },
  { names: ["fs"], load: async () => (await import("./fs/copy.ts")).addFsCopy },
  { names: ["load", "free"], load: async () => (await import("./models/load.ts")).addLoad },
  { names: ["run"], load: async () => (await import("./run/run.ts")).addRun },
  { names: ["hold-leases"], load: async () => (await import("./run/lease-holder.ts")).addLeaseHolder },
  { names: ["fuse"], load: async () => (await import("./fuse/fuse.ts")).addFuse },
  { names: ["jobs"], load: async () => (await import("./models/jobs.ts")).addJobs },
  { names: ["estimate"], load: async () => (await import("./models/estimate.ts")).addEstimate },
  { names: ["why"], load: async () => (await import("./models/why.ts")).addWhy },
  { names: ["models"], load: async () => (await import("./models/models.ts")).addModels },
  { names: ["leases"], load: async () => (await import("./models/leases.ts")).addLeases },
  { names: ["quota"], load: async () => (await import("./models/quota.ts")).addQuota },
  { names: ["publish"], load: async () => (await import("./models/publish.ts")).addPublish },
  { names: ["policy"], load: async () => (await import("./models/policy.ts")).addPolicy },
  { names: ["alias", "rollback"], load: async () => (await import("./models/alias.ts")).addAlias },
  { names: ["rollout"], load: async () => (await import("./models/rollout.ts")).addRollout },
  { names: ["egress"], load: async () => (await import("./egress/egress.ts")).addEgress },
  { names: ["artifacts"], load: async () => (await import("./artifacts/artifacts.ts")).addArtifacts },
  { names: ["status", "cluster"], load: async () => (await import("./cluster.ts")).addCluster },
  { names: ["sites"], load: async () => (await import("./sites.ts")).addSites },
  { names: ["journal"], load: async () => (await import("./journal/journal.ts")).addJournal },
  { names: ["login", "logout"], load: async () => (await import("./security/login.ts")).addLogin },
  { names: ["hooks"], load: async () => (await import("./hooks.ts")).addHooks },
  { names: ["access"], load: async () => (await import("./security/access.ts")).addAccess },
  { names: ["tokens"], load: async () => (await import("./security/tokens.ts")).addTokens },
  { names: ["certs"], load: async () => (await import("./security/certs.ts")).addCerts },
  { names: ["secrets"], load: async () => (await import("./security/secrets.ts")).addSecrets },
  { names: ["audit"], load: async () => (await import("./security/audit.ts")).addAudit },
  { names: ["kubernetes"], load: async () => (await import("./kubernetes/csi.ts")).addKubernetesCsi },
  { names: ["kubernetes"], load: async () => (await import("./kubernetes/keeper.ts")).addKubernetesKeeper },
  { names: ["config"], load: async () => (await import("./config.ts")).addConfig },
  { names: ["bench"], load: async () => (await import("./bench/bench.ts")).addBench },
  { names: ["doctor"], load: async () => (await import("./doctor.ts")).addDoctor },
  { names: ["report"], load: async () => (await import("./diagnostics/report.ts")).addReport },
  { names: ["logs"], load: async () => (await import("./diagnostics/logs.ts")).addLogs },
  { names: ["kubernetes"], load: async () => (await import("./kubernetes/credentials.ts")).addKubernetesCredentials },
  { names: ["kubernetes"], load: async () => (await import("./kubernetes/controller.ts")).addKubernetesController },
  { names: ["kubernetes"], load: async () => (await import("./kubernetes/prepare.ts")).addKubernetesPrepare },
  {
    names: ["kubernetes"],
    load: async () => (await import("./kubernetes/forget-workloads.ts")).addKubernetesForgetWorkloads,
  },
  { names: ["version"], load: async () => (await import("./version.ts")).addVersion },
  { names: ["completion"], load: async () => (await import("./completion.ts")).addCompletion },
];

/** Builds the part of the tree that the first argument `word` needs, or the whole tree if it is not a command. */
export async function buildProgram(signal: AbortSignal, word?: string): Promise<Command> {
  const program = new Command("headpond")
    .description("A distributed cache and namespace for AI models.")
    .version(version, "-V, --version", "Print the version")
    .helpOption("-h, --help", "Show help")
    .showHelpAfterError("(add --help for the flags and an example)")
    .configureHelp(helpLayout)
    .configureOutput({ outputError: (text, write) => write(text) })
    .addHelpText(
      "after",
      "\nExample:\n  headpond up &\n  headpond run Qwen/Qwen3-0.6B -- vllm serve Qwen/Qwen3-0.6B\n",
    );
  const fs = program.command("fs").description("List, read and change files and directories");
  const name = word === "--version" || word === "-V" ? "version" : word;
  const named = commandFiles.filter(({ names }) => name !== undefined && names.includes(name));
  const adding = await Promise.all((named.length > 0 ? named : commandFiles).map(({ load }) => load()));
  for (const add of adding) add({ program, fs, signal, wholeProgram: () => buildProgram(signal) });
  groupCommands(program);
  explainWrongCommands(program);
  configureErrors(program);
  return program;
}

/** Errors are thrown, and do not list surplus arguments: one may be a secret whose option was forgotten. */
function configureErrors(command: Command): void {
  command.exitOverride();
  const fail = command.error.bind(command);
  command.error = (message, options) =>
    fail(
      options?.code === "commander.excessArguments" ? message.replace(/(?<=but got \d+):.*/s, ".") : message,
      options,
    );
  for (const child of command.commands) configureErrors(child);
}
