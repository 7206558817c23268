/** The keeper process of `fuse mount`: makes a mount or takes one over, and holds it until it ends. */

import { statSync } from "node:fs";
import { HeadpondError } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { createMount, handedDescriptor } from "../../gateway/fuse/create-mount.ts";
import type { MountCredentials, MountStatus } from "../../gateway/fuse/messages.ts";
import type { MountOptions } from "../../gateway/fuse/options.ts";
import type { MountDescriptors } from "../../gateway/fuse/served-mount.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import { detachFileSystem } from "../../io/fuse/mounting.ts";
import type { Logger } from "../../io/logger.ts";
import type { Context } from "../core/context.ts";
import { callServer, findServer, linkToWorker, type ServerLink, serveHere, workerHere } from "./find-server.ts";
import { type ControlChannel, type Keepers, mountAt } from "./keepers.ts";
import { KeptMount, reclaim, retire, type SharedMount, share } from "./kept-mount.ts";

export type MountPlan = {
  readonly context: Context;
  readonly linux: Linux;
  readonly logger: Logger;
  readonly keepers: Keepers;
  readonly directory: string;
  readonly source: string;
  readonly options: MountOptions;
  readonly socket: string | undefined;
  readonly takesOver: boolean;
  readonly credentials: () => MountCredentials;
};

type Acquired = MountDescriptors & { readonly server: ServerLink; readonly isNew: boolean };

/** How long the command waits for the server of a mount that it has taken over, before it reports a pause. */
const takeoverWaitMs = 5000;

/** Resolves when the mount has ended, or another keeper has taken it. The context's signal unmounts it. */
export async function keep(plan: MountPlan, onReady: (status: MountStatus) => void): Promise<void> {
  const { context, logger } = plan;
  const { clock, signal, timeoutMs } = context;
  const { server, isNew, ...descriptors } = await acquire(plan);
  const mount = new KeptMount({ ...plan, clock }, descriptors, server);
  try {
    // A mount that was taken over stays, even if its server is away.
    if (isNew) await mount.whenServed(timeoutMs, signal);
    else await mount.whenServed(Math.min(timeoutMs, takeoverWaitMs), signal).catch(() => {});
    onReady(await mount.keeper.status());
    await untilAborted(mount.ended, signal);
  } catch (error) {
    await mount.unmount();
    if (!signal.aborted) throw error;
  } finally {
    await mount.ended;
  }
  logger.info("the keeper has stopped");
}

async function acquire(plan: MountPlan): Promise<Acquired> {
  const { linux, keepers, directory, logger } = plan;
  const existing = mountAt(directory);
  const previous = existing && keepers.connect(existing);
  if (previous !== undefined) return takeOver(plan, previous).finally(() => previous.close());
  const server = await findServer(plan, plan.socket);
  try {
    const reclaimed = existing && (await reclaim(linux, server, existing, plan.context.signal));
    if (reclaimed !== undefined) return { ...requireSameSource(plan, reclaimed), server, isNew: false };
    if (existing !== undefined) {
      logger.warn("replacing a mount whose keeper and server have both exited");
      await detachFileSystem(linux, existing, true);
      keepers.forget(existing);
    }
    return { ...(await create(plan, server)), server, isNew: true };
  } catch (error) {
    await server.close();
    throw error;
  }
}

async function create(plan: MountPlan, server: ServerLink): Promise<MountDescriptors> {
  const { context, linux, directory, source } = plan;
  if (handedDescriptor(directory) === undefined && !statSync(directory).isDirectory()) {
    throw new HeadpondError("not-a-directory", `${directory} is not a directory`);
  }
  const request = {
    ...plan.credentials(),
    directory,
    source,
    live: plan.options.live,
    writable: plan.options.writable === true,
  };
  const { value: view } = await callServer(linux, server, context.signal, (channel) =>
    channel.call("prepare", request),
  );
  const options = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0, ...plan.options };
  const socket = server.socket === undefined ? {} : { socket: server.socket };
  return createMount({ linux, clock: context.clock, directory, source, view, options, ...socket });
}

async function takeOver(plan: MountPlan, previous: ControlChannel): Promise<Acquired> {
  if (!plan.takesOver) {
    const remedy = "unmount it first, or replace its keeper with --takeover";
    throw new HeadpondError("already-exists", `${plan.directory} is already mounted: ${remedy}`);
  }
  const shared = requireSameSource(plan, await share(plan.linux, previous));
  const socket = plan.socket ?? shared.record.socket;
  const server = socket === undefined ? serveHere(plan, await workerHere(plan)) : linkToWorker(plan.linux, socket);
  await retire(previous);
  return { ...shared, server, isNew: false };
}

function requireSameSource({ directory, source }: MountPlan, shared: SharedMount): SharedMount {
  const shown = shared.record.source;
  if (shown === source) return shared;
  throw new HeadpondError("already-exists", `${directory} shows ${shown}, not ${source}: unmount it first`);
}
