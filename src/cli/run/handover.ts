/**
 * Hands the leases and the mirror of `run` to its helper process (lease-holder.ts). `run` opens the mirror's port itself
 * and does not wait for the helper: the kernel queues the engine's connections until the helper accepts them.
 */

import { randomBytes, randomUUID } from "node:crypto";
import { closeSync, fstatSync, mkdirSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type Server } from "node:net";
import { join } from "node:path";
import type { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { StartReport } from "../../base/models/engine-report.ts";
import type { AcquireLeaseOptions, LeaseKey } from "../../client/leases.ts";
import { socketDescriptor } from "../../io/system/node-internals.ts";
import { boundAddress, listenOn } from "../../io/tcp-network.ts";
import { startHelper } from "../artifacts/engine-process.ts";
import type { Context } from "../core/context.ts";
import type { HandedLoad } from "./early-start.ts";
import { hubModeOf } from "./engine-environment.ts";
import type { MirrorListener, MirrorPlan } from "./run-mirror.ts";

/** A lease that `run` has acquired. Acquiring it again with its key takes it over. */
export type HandedLease = LeaseKey &
  Pick<AcquireLeaseOptions, "path" | "directory" | "holder"> & { readonly isWithoutMasters?: boolean };

export type WatchedStart = Omit<StartReport, "stage" | "hasExited"> & {
  readonly url: string;
  /** The engine may then exit because the load has failed. */
  readonly isLoading: boolean;
};

type Parts = {
  /** It is in the environment of the engine's processes. */
  readonly runVariable: string;
  readonly leases: readonly HandedLease[];
  readonly mirror: MirrorPlan | undefined;
  readonly load: HandedLoad | undefined;
  readonly watched: WatchedStart | undefined;
};
type Handover = Parts & { readonly enginePid: number; readonly listener: MirrorListener | undefined };

export const helperCommand = "hold-leases";
/** The handover has secrets, and can be too long for a variable. So it is a file without a name. */
const handoverDescriptor = 3;
const listenerDescriptor = 4;

/** `directory` is writable. Returns the mirror's address, or undefined if there is no mirror or it cannot start. */
export async function startLeaseHolder(context: Context, directory: string, parts: Parts): Promise<string | undefined> {
  const server = createServer();
  try {
    const hasMirror = parts.mirror !== undefined && (await openMirrorPort(context, server, parts.load !== undefined));
    const prefix = `/${randomBytes(16).toString("hex")}`;
    const socket = hasMirror ? (socketDescriptor(server) ?? "pipe") : undefined;
    const listener = hasMirror ? { descriptor: listenerDescriptor, isSocket: socket !== "pipe", prefix } : undefined;
    const file = writeHandover(directory, { ...parts, enginePid: process.pid, listener });
    const { timeout } = context.flags;
    const command = [
      helperCommand,
      ...(parts.load === undefined || timeout === undefined ? [] : ["--timeout", timeout]),
    ];
    // During a load, Ctrl-C must reach the helper (model-arrival.ts).
    const isDetached = parts.load === undefined;
    const helper = startHelper(context, command, socket === undefined ? [file] : [file, socket], isDetached);
    closeSync(file);
    if (listener === undefined) return undefined;
    const port = listener.isSocket
      ? boundAddress(server).port
      : await text(helper.stdio[listenerDescriptor] as Readable);
    return port === "" ? undefined : `http://127.0.0.1:${port}${prefix}`;
  } finally {
    server.close();
  }
}

export function readHandover(): Handover {
  try {
    const stats = fstatSync(handoverDescriptor);
    if (stats.isFile()) return JSON.parse(readFileSync(handoverDescriptor, "utf8")) as Handover;
  } catch {
    // There is no such descriptor.
  }
  throw new HeadpondError("invalid", `${helperCommand} is started by headpond run`);
}

/** The leases matter more than the mirror, so a failure is only reported, unless the model is still loading. */
async function openMirrorPort(context: Context, server: Server, isNeeded: boolean): Promise<boolean> {
  try {
    // The helper would find wrong proxy settings only after the engine has started.
    if (hubModeOf(process.env) === "open") await (await import("./run-mirror.ts")).hubProxyOf(context).proxy?.close();
    await listenOn(server, { host: "127.0.0.1", port: 0 });
    return true;
  } catch (error) {
    if (isNeeded) throw error;
    context.output.note(`headpond: the engine stays offline: ${toHeadpondError(error).message}`);
    return false;
  }
}

function writeHandover(directory: string, handover: Handover): number {
  const path = join(directory, `.new-${randomUUID()}`);
  mkdirSync(directory, { recursive: true });
  writeFileSync(path, JSON.stringify(handover), { mode: 0o600, flag: "wx" });
  const file = openSync(path, "r");
  rmSync(path);
  return file;
}
