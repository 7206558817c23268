/**
 * The helper process that renews an engine's leases and releases them when the engine's last process has exited. `run`
 * acquires the leases, starts the helper as its child and then becomes the engine. If the helper is killed too, the
 * leases expire.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { AcquireLeaseOptions, Lease } from "../../client/leases.ts";
import { startHelper } from "../artifacts/engine-process.ts";
import { leavePipes, makePipesBlocking } from "../artifacts/shared-pipes.ts";
import { type Commands, Leaf } from "../core/command.ts";
import { type Context, withCommonFlags } from "../core/context.ts";
import { EngineProcesses } from "./engine-processes.ts";

/** A lease that `run` has acquired. Acquiring it again with its key takes it over. */
export type HandedLease = Required<Pick<AcquireLeaseOptions, "worker" | "path" | "directory" | "holder" | "key">>;
type Handover = { readonly enginePid: number; readonly runVariable: string; readonly leases: readonly HandedLease[] };

const commandName = "hold-leases";
/** The keys are secrets, and arguments are visible to all users. */
const handoverVariable = "HEADPOND_RUN_LEASES";
const pollMs = 200;
const retryMs = 5000;
const requestTimeoutMs = 10_000;

/** `runVariable` is in the environment of the engine's processes. */
export function startLeaseHolder(context: Context, leases: readonly HandedLease[], runVariable: string): void {
  const handover: Handover = { enginePid: process.pid, runVariable, leases };
  startHelper(context, [commandName], { [handoverVariable]: JSON.stringify(handover) });
}

export function addLeaseHolder({ program }: Commands): void {
  const command = new Leaf(commandName).copyInheritedSettings(program).description("Renew the leases of headpond run");
  program.addCommand(command, { hidden: true });
  withCommonFlags(command, { asksMasters: true });
  // A service manager signals all processes of a unit at once, and the engine may take a while to finish.
  command.serve(new AbortController().signal, async (context) => {
    const text = process.env[handoverVariable];
    delete process.env[handoverVariable];
    if (text === undefined) throw new HeadpondError("invalid", `${commandName} is started by headpond run`);
    // The engine is logging to the same pipes.
    makePipesBlocking();
    const { enginePid, runVariable, leases } = JSON.parse(text) as Handover;
    let isRunning = true;
    const held = Promise.all(leases.map((lease) => hold(context, lease, () => isRunning)));
    await untilExited(context, new EngineProcesses(runVariable, enginePid));
    isRunning = false;
    await held;
  });
}

async function untilExited({ clock }: Context, engine: EngineProcesses): Promise<void> {
  while (engine.isFirstRunning) await clock.sleep(pollMs);
  if (!engine.isRunning) return;
  leavePipes();
  while (engine.isRunning) await clock.sleep(pollMs);
}

async function hold(context: Context, handed: HandedLease, isEngineRunning: () => boolean): Promise<void> {
  const { clock, output } = context;
  const { leases } = context.client();
  const call = { timeoutMs: requestTimeoutMs };
  const onLost = ({ message }: Error): void => output.note(`headpond: ${handed.path} may now be evicted: ${message}`);
  let lease: Lease | undefined;
  let attemptMs = 0;
  while (isEngineRunning()) {
    if (lease === undefined && clock.monotonicMs() >= attemptMs) {
      lease = await leases.acquire({ ...handed, ...call, kind: "renewed", onLost }).catch((error: unknown) => {
        if (attemptMs === 0)
          output.note(`headpond: cannot renew the lease on ${handed.path} yet: ${toHeadpondError(error).message}`);
        attemptMs = clock.monotonicMs() + retryMs;
        return undefined;
      });
    }
    await clock.sleep(pollMs);
  }
  // An unreachable worker lets the lease expire.
  await (lease?.release(call) ?? leases.release(handed, call)).catch(() => {});
}
