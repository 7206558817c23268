/**
 * The helper process that serves an engine's mirror and renews its leases, until the engine's last process has exited.
 * `run` acquires the first leases, starts the helper as its child and then becomes the engine. If the helper is killed
 * too, the leases expire.
 */

import { randomUUID } from "node:crypto";
import { closeSync, fstatSync, mkdirSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { AcquireLeaseOptions, Lease } from "../../client/leases.ts";
import { startHelper } from "../artifacts/engine-process.ts";
import { leavePipes, makePipesBlocking } from "../artifacts/shared-pipes.ts";
import { type Commands, Leaf } from "../core/command.ts";
import { type Context, withCommonFlags } from "../core/context.ts";
import { EngineProcesses } from "./engine-processes.ts";
import { type MirrorPlan, type RunMirror, startRunMirror } from "./run-mirror.ts";

/** A lease that `run` has acquired. Acquiring it again with its key takes it over. */
export type HandedLease = Required<Pick<AcquireLeaseOptions, "worker" | "path" | "directory" | "holder" | "key">>;
type Handover = {
  readonly enginePid: number;
  /** It is in the environment of the engine's processes. */
  readonly runVariable: string;
  readonly leases: readonly HandedLease[];
  readonly mirror: MirrorPlan | undefined;
};

const commandName = "hold-leases";
/** The handover has secrets, and can be too long for a variable. So it is a file without a name. */
const handoverDescriptor = 3;
/** The helper writes the mirror's address to it. */
const replyDescriptor = 4;
const pollMs = 200;
const retryMs = 5000;
const requestTimeoutMs = 10_000;

/** `directory` is writable. Returns the mirror's address, or undefined if there is no mirror or it could not start. */
export async function startLeaseHolder(
  context: Context,
  directory: string,
  parts: Omit<Handover, "enginePid">,
): Promise<string | undefined> {
  const handover: Handover = { ...parts, enginePid: process.pid };
  const path = join(directory, `.new-${randomUUID()}`);
  mkdirSync(directory, { recursive: true });
  writeFileSync(path, JSON.stringify(handover), { mode: 0o600, flag: "wx" });
  const file = openSync(path, "r");
  rmSync(path);
  const helper = startHelper(context, [commandName], parts.mirror === undefined ? [file] : [file, "pipe"]);
  closeSync(file);
  if (parts.mirror === undefined) return undefined;
  return (await text(helper.stdio[replyDescriptor] as Readable)) || undefined;
}

export function addLeaseHolder({ program }: Commands): void {
  const command = new Leaf(commandName).copyInheritedSettings(program).description("Renew the leases of headpond run");
  program.addCommand(command, { hidden: true });
  withCommonFlags(command, { asksMasters: true });
  // A service manager signals all processes of a unit at once, and the engine may take a while to finish.
  command.serve(new AbortController().signal, async (context) => {
    const { enginePid, runVariable, leases, mirror } = readHandover();
    // The engine is logging to the same pipes.
    makePipesBlocking();
    const exit = new AbortController();
    const held = leases.map((lease) => hold(context, lease, () => !exit.signal.aborted));
    const served = mirror && (await serveMirror(context, mirror));
    await untilExited(context, new EngineProcesses(runVariable, enginePid));
    exit.abort();
    await Promise.all([...held, served?.close()]);
  });
}

/** The leases matter more than the mirror, so a failure is only reported. */
async function serveMirror(context: Context, plan: MirrorPlan): Promise<RunMirror | undefined> {
  let mirror: RunMirror | undefined;
  try {
    mirror = await startRunMirror(context, plan);
    writeFileSync(replyDescriptor, mirror.endpoint);
  } catch (error) {
    context.output.note(`headpond: the engine stays offline: ${toHeadpondError(error).message}`);
  } finally {
    closeSync(replyDescriptor);
  }
  return mirror;
}

function readHandover(): Handover {
  try {
    const stats = fstatSync(handoverDescriptor);
    if (stats.isFile()) return JSON.parse(readFileSync(handoverDescriptor, "utf8")) as Handover;
  } catch {
    // There is no such descriptor.
  }
  throw new HeadpondError("invalid", `${commandName} is started by headpond run`);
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
