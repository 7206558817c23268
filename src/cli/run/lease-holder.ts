/**
 * The helper process that serves an engine's mirror and renews its leases, until the engine's last process has exited.
 * `run` acquires the first leases, starts the helper as its child and then becomes the engine. If the helper is killed
 * too, the leases expire.
 */

import { closeSync } from "node:fs";
import { toHeadpondError } from "../../base/errors.ts";
import type { Lease } from "../../client/leases.ts";
import { leavePipes, makePipesBlocking } from "../artifacts/shared-pipes.ts";
import { type Commands, Leaf } from "../core/command.ts";
import { type Context, withCommonFlags } from "../core/context.ts";
import { EngineProcesses } from "./engine-processes.ts";
import { type HandedLease, helperCommand, readHandover } from "./handover.ts";
import { type MirrorListener, type MirrorPlan, type RunMirror, startRunMirror } from "./run-mirror.ts";
import { reportStart } from "./start-reports.ts";

const pollMs = 200;
const retryMs = 5000;
const requestTimeoutMs = 10_000;

export function addLeaseHolder({ program, signal: interrupted }: Commands): void {
  const command = new Leaf(helperCommand)
    .copyInheritedSettings(program)
    .description("Renew the leases of headpond run");
  program.addCommand(command, { hidden: true });
  withCommonFlags(command, { asksMasters: true });
  // A service manager signals all processes of a unit at once, and the engine may take a while to finish.
  command.serve(new AbortController().signal, async (context) => {
    const { enginePid, runVariable, leases, mirror, listener, load, watched } = readHandover();
    // The engine is logging to the same pipes.
    makePipesBlocking();
    // Ctrl-C also ends their reader, such as `tee`.
    process.stderr.on("error", () => {});
    const exit = new AbortController();
    const held = leases.map((lease) => hold(context, lease, () => !exit.signal.aborted));
    const engine = new EngineProcesses(runVariable, enginePid);
    const startMirror = async () => mirror && listener && serveMirror(context, mirror, listener);
    const served = load === undefined ? await startMirror() : undefined;
    const killEngine = (): void => void (engine.isFirstRunning && process.kill(enginePid, "SIGKILL"));
    const arriving =
      load &&
      mirror &&
      (await import("./model-arrival.ts")).provideArriving(context, {
        load,
        plan: mirror,
        startMirror,
        killEngine,
        exited: exit.signal,
        interrupted,
      });
    const reporting = watched && reportStart(context, watched, exit.signal);
    await untilExited(context, engine);
    exit.abort();
    await Promise.all([...held, served?.close(), arriving, reporting]);
  });
}

/** The leases matter more than the mirror, so a failure is only reported. */
async function serveMirror(
  context: Context,
  plan: MirrorPlan,
  listener: MirrorListener,
): Promise<RunMirror | undefined> {
  try {
    return await startRunMirror(context, plan, listener);
  } catch (error) {
    context.output.note(`headpond: the engine's downloads will fail: ${toHeadpondError(error).message}`);
    // Otherwise its connections would wait for ever.
    closeSync(listener.descriptor);
    return undefined;
  }
}

async function untilExited({ clock }: Context, engine: EngineProcesses): Promise<void> {
  while (engine.isFirstRunning) await clock.sleep(pollMs);
  if (!engine.isRunning) return;
  leavePipes();
  while (engine.isRunning) await clock.sleep(pollMs);
}

export async function hold(context: Context, handed: HandedLease, isEngineRunning: () => boolean): Promise<void> {
  const { clock, output } = context;
  const { leases } = context.client();
  const call = { timeoutMs: requestTimeoutMs };
  const onLost = ({ message }: Error): void => output.note(`headpond: ${handed.path} may now be evicted: ${message}`);
  const { address: _, isWithoutMasters, ...terms } = handed;
  let lease: Lease | undefined;
  // A wait for the masters would keep the pipes of a short command open.
  let attemptMs = isWithoutMasters ? clock.monotonicMs() + retryMs : 0;
  let hasWarned = false;
  while (isEngineRunning()) {
    if (lease === undefined && clock.monotonicMs() >= attemptMs) {
      lease = await leases.acquire({ ...terms, ...call, kind: "renewed", onLost }).catch(async (error: unknown) => {
        // Taking the lease over needs a master, but renewing it does not.
        const isRenewed = await leases.renew(handed, call).then(
          () => true,
          () => false,
        );
        if (!isRenewed && !hasWarned)
          output.note(`headpond: cannot renew the lease on ${handed.path} yet: ${toHeadpondError(error).message}`);
        hasWarned ||= !isRenewed;
        attemptMs = clock.monotonicMs() + retryMs;
        return undefined;
      });
    }
    await clock.sleep(pollMs);
  }
  // An unreachable worker lets the lease expire.
  await (lease?.release(call) ?? leases.release(handed, call)).catch(() => {});
}
