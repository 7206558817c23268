/**
 * Tells the leader how far a server under plain `run` has got with its version (master/rollout/exits.ts). The helper is
 * the engine's child, and cannot learn its exit code.
 */

import { basename } from "node:path";
import { engineLimits, type StartReport } from "../../base/models/engine-report.ts";
import { splitQuantization } from "../../base/models/name.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { portOf } from "../artifacts/compile-caches.ts";
import type { Context } from "../core/context.ts";
import { enginePackageOf, optionValue } from "./engine-command.ts";
import type { EngineModel, Start } from "./engine-models.ts";
import type { WatchedStart } from "./handover.ts";

const defaultPorts = new Map([
  ["transformers", 8000],
  ["llama-server", 8080],
]);
const pollMs = 1000;
const probeTimeoutMs = 5000;
/** The helper keeps the engine's pipes open until its last report has ended. */
const reportTimeoutMs = 2000;

/** Undefined unless the command is known to be a server. */
export function watchedStart(
  { flags, argv, worker }: Pick<Start, "flags" | "argv" | "worker">,
  { word, refs, source, load }: EngineModel,
): WatchedStart | undefined {
  const engine = enginePackageOf(argv);
  const port =
    optionValue(argv, ["--port"]) ?? (engine ? portOf(engine, []) : defaultPorts.get(basename(argv[0] ?? "")));
  if ((flags["ready"] ?? port) === undefined) return undefined;
  return {
    path: source.path,
    commit: source.version,
    alias: refs[0] ?? /@([^@/]+)$/.exec(splitQuantization(word).model)?.[1] ?? "main",
    worker,
    command: digestHex("sha256", JSON.stringify([word, argv])),
    url: String(flags["ready"] ?? `http://127.0.0.1:${port}/health`),
    isLoading: load !== undefined,
  };
}

/** Resolves after `exited` has fired. Never rejects: a leader of an earlier release takes no such reports. */
export async function reportStart(context: Context, watched: WatchedStart, exited: AbortSignal): Promise<void> {
  const { url, isLoading, ...start } = watched;
  const lasts = (ms: number): Promise<boolean> =>
    context.clock.sleep(ms, exited).then(
      () => true,
      () => false,
    );
  const report = (stage: StartReport["stage"], hasExited: boolean): Promise<unknown> =>
    context
      .client()
      .leases.reportStart({ ...start, stage, hasExited }, { timeoutMs: reportTimeoutMs })
      .catch(() => {});
  while (!(await answers(url, exited))) {
    if (await lasts(pollMs)) continue;
    if (!isLoading) await report("started", true);
    return;
  }
  await report("answered", false);
  const stage = (await lasts(engineLimits.stayedMs)) ? "stayed" : "answered";
  if (stage === "stayed") await report(stage, false);
  if (!exited.aborted) await new Promise((resolve) => exited.addEventListener("abort", resolve));
  await report(stage, true);
}

/** A server that lacks this route is up too. One that is still loading answers with 503, or not at all. */
async function answers(url: string, exited: AbortSignal): Promise<boolean> {
  const signal = AbortSignal.any([exited, AbortSignal.timeout(probeTimeoutMs)]);
  const response = await fetch(url, { signal, redirect: "manual" }).catch(() => undefined);
  await response?.body?.cancel().catch(() => {});
  return response !== undefined && response.status < 500;
}
