/**
 * Lets an engine start while its model loads. `run` has the masters accept the load, which checks the name, the grants
 * and the space, and fixes the commit. The helper then waits for the load (model-arrival.ts).
 */

import { basename } from "node:path";
import type { JobStatus } from "../../base/jobs.ts";
import { commitPath } from "../../base/models/aliases.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import type { LoadJob, ResolvedModel } from "../../client/connect.ts";
import { movingAlias } from "../../client/models/name-paths.ts";
import { loadLinux } from "../../io/fuse/linux.ts";
import type { AskedStart } from "../../rpc/worker-service.ts";
import { enginesDirectory } from "../artifacts/compile-caches.ts";
import type { Environment } from "../artifacts/engine-process.ts";
import type { Context } from "../core/context.ts";
import { directoryPlaceholder, enginePackageOf, optionValue } from "./engine-command.ts";
import { hubModeOf } from "./engine-environment.ts";
import { canLockIn } from "./loading-links.ts";

/** A load that `run` has begun, and whose files the helper leases. */
export type HandedLoad = {
  readonly job: JobStatus;
  /** It means the commit that the engine was given, wherever the name moves. */
  readonly model: ResolvedModel & { readonly name: string; readonly commit: string };
  /** The alias that the name went through. */
  readonly alias: Path | undefined;
  /** The selected files. */
  readonly listing: Revision;
  readonly selection: FileSelection | undefined;
  readonly start: AskedStart;
};

const listingTimeoutMs = 3000;
const servers =
  /^(?:vllm|sglang|transformers) serve$|^python (?:vllm\.entrypoints\.openai\.api_server|sglang\.launch_server)$/;

/** Whether the command takes its weights through a Hub client and `HF_HUB_CACHE`, and waits for them without a limit. */
export function waitsForWeights(
  argv: readonly string[],
  options: readonly string[],
  environment: Environment,
): boolean {
  if (!servers.test(commandOf(argv)) || hubModeOf(environment) === "offline") return false;
  // Separate API servers of vLLM give up after ten minutes. Data parallelism and the Rust frontend imply them.
  // The nodes of one engine wait only minutes for each other's weights, and their loads can differ by more.
  const counts = [
    ["--api-server-count", "-asc"],
    ["--nnodes"],
    enginePackageOf(argv) === "vllm" ? ["--data-parallel-size", "-dp"] : [],
  ];
  return (
    !Number(environment["VLLM_USE_RUST_FRONTEND"] ?? 0) &&
    counts.every((names) => Number(optionValue(options, names) ?? 1) === 1) &&
    optionValue(options, ["--download-dir"]) === undefined &&
    !options.some((word) => word.includes(directoryPlaceholder) || word.includes("HEADPOND_MODEL_DIR"))
  );
}

/**
 * While they download, vLLM and SGLang hold a lock for the model's name, in `/tmp` or else in this directory. There it
 * would hold up another engine, whose version is cached.
 */
export function withOwnLocks(argv: readonly string[], hubCache: string): readonly string[] {
  return enginePackageOf(argv) === undefined ? argv : [...argv, "--download-dir", hubCache];
}

function commandOf([program = "", ...args]: readonly string[]): string {
  const name = basename(program);
  return name.startsWith("python") ? `python ${optionValue(args, ["-m"])}` : `${name} ${args[0]}`;
}

/** Undefined if the engine must wait for the load, for example because the name has moved since it was resolved. */
export async function handOver(
  context: Context,
  { plan, started }: LoadJob,
  resolved: ResolvedModel,
  { selection, start }: Pick<HandedLoad, "selection" | "start">,
): Promise<HandedLoad | undefined> {
  const { name, commit, source } = resolved;
  const version = source === "hub" ? "main" : resolved.version;
  if (name === undefined || commit === undefined || version === undefined || plan.cachedBytes === plan.bytes)
    return undefined;
  const call = { signal: context.signal, timeoutMs: listingTimeoutMs };
  const [listed, linux] = await Promise.all([
    context
      .client()
      .revision(plan.path, plan.commit ?? "main", call)
      .catch(() => undefined),
    loadLinux(),
  ]);
  if (listed === undefined || linux === undefined || (source !== "hub" && listed.commit !== version)) return undefined;
  if (!(await canLockIn(linux, enginesDirectory(context.flags)))) return undefined;
  const paths = listed.files.map(({ path }) => path);
  const selected = new Set(selectFiles(paths, selection ?? resolved.selection ?? {}));
  return {
    job: started,
    model: { ...resolved, name, commit, ...(source !== "hub" && { path: commitPath(listed.path, listed.commit) }) },
    alias: movingAlias(resolved),
    listing: { ...listed, files: listed.files.filter(({ path }) => selected.has(path)) },
    selection,
    start,
  };
}
