/** The keeper process of `fuse mount`: makes a mount or takes one over, and holds it until it ends. */

import { statSync } from "node:fs";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { createMount, handedDescriptor } from "../../gateway/fuse/create-mount.ts";
import { Keeper } from "../../gateway/fuse/keeper.ts";
import type {
  ChannelToServer,
  ControlMethods,
  MountCredentials,
  MountStatus,
  None,
} from "../../gateway/fuse/messages.ts";
import { decodeHeader, headerBytes, type MountRecord } from "../../gateway/fuse/mount-state.ts";
import type { MountOptions } from "../../gateway/fuse/options.ts";
import type { MountDescriptors } from "../../gateway/fuse/served-mount.ts";
import { Channel, listenOn } from "../../io/fuse/channel.ts";
import { LinuxFuseDevice } from "../../io/fuse/device.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import { MemoryFile } from "../../io/fuse/memory-file.ts";
import { detachFileSystem, type KernelMount } from "../../io/fuse/mounting.ts";
import type { Logger } from "../../io/logger.ts";
import type { Context } from "../core/context.ts";
import { version } from "../version.ts";
import { findServer, linkToWorker, type ServerLink, serveHere, workerHere } from "./find-server.ts";
import { type ControlChannel, type Keepers, mountAt } from "./keepers.ts";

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

/** Resolves when the mount has ended, or another keeper has taken it. The context's signal unmounts it. */
export async function keep(plan: MountPlan, onReady: (status: MountStatus) => void): Promise<void> {
  const { context, linux, logger, credentials } = plan;
  const { clock } = context;
  const { server, isNew, ...descriptors } = await acquire(plan);
  const keeper = new Keeper({ ...descriptors, linux, clock, logger, connect: server.connect, credentials, version });
  const leaving = new AbortController();
  const running = keeper.run(leaving.signal);
  const abort = async (): Promise<void> => {
    await keeper.detachServer();
    leaving.abort();
  };
  const unmount = async (): Promise<void> => {
    const mount = mountAt(keeper.record.directory);
    if (mount !== undefined && mount.device === keeper.record.device) await detachFileSystem(linux, mount, true);
    await abort();
  };
  const control = listenForCommands(plan, keeper, { abort, retire: () => leaving.abort() });
  try {
    // A mount that was taken over stays, even if its server is away.
    if (isNew) await waitUntilServed(plan, keeper, running);
    onReady(await (isNew ? keeper.status() : statusOnceServed(plan, keeper)));
    await untilAborted(running, context.signal);
  } catch (error) {
    await unmount().finally(() => leaving.abort());
    if (!context.signal.aborted) throw error;
  } finally {
    await running;
    await server.close();
    control.close();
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
    const reclaimed = existing && (await reclaim(plan, server, existing));
    if (reclaimed !== undefined) return { ...reclaimed, server, isNew: false };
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
  const request = { ...plan.credentials(), directory, source, live: plan.options.live };
  const { value: view } = await callServer(plan, server, (channel) => channel.call("prepare", request));
  const options = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0, ...plan.options };
  const socket = server.socket === undefined ? {} : { socket: server.socket };
  return createMount({ linux, clock: context.clock, directory, source, view, options, ...socket });
}

async function takeOver(plan: MountPlan, previous: ControlChannel): Promise<Acquired> {
  if (!plan.takesOver) {
    const remedy = "unmount it first, or replace its keeper with --takeover";
    throw new HeadpondError("already-exists", `${plan.directory} is already mounted: ${remedy}`);
  }
  const { record, ...descriptors } = adopt(plan, (await previous.call("share", null)).descriptors);
  const socket = plan.socket ?? record.socket;
  const server = socket === undefined ? serveHere(plan, await workerHere(plan)) : linkToWorker(plan.linux, socket);
  // It may exit before its reply is sent.
  await previous.call("retire", null).catch(() => {});
  return { ...descriptors, server, isNew: false };
}

/** The worker keeps serving a mount whose keeper was killed, and can give it to the next one. */
async function reclaim(plan: MountPlan, server: ServerLink, mount: KernelMount): Promise<MountDescriptors | undefined> {
  try {
    const reply = await callServer(plan, server, (channel) => channel.call("reclaim", { device: mount.device }));
    const { device, file } = adopt(plan, reply.descriptors);
    return { device, file };
  } catch (error) {
    if (isHeadpondError(error, "not-found")) return undefined;
    throw error;
  }
}

function adopt(
  { linux, directory, source }: MountPlan,
  [device = -1, memory = -1]: readonly number[],
): MountDescriptors & { readonly record: MountRecord } {
  const file = new MemoryFile(linux, memory);
  const record = decodeHeader(file.header(headerBytes));
  if (record.source === source) return { device: new LinuxFuseDevice(linux, device), file, record };
  throw new HeadpondError("already-exists", `${directory} shows ${record.source}, not ${source}: unmount it first`);
}

async function callServer<T>(plan: MountPlan, server: ServerLink, call: (channel: ChannelToServer) => Promise<T>) {
  const channel: ChannelToServer = new Channel(plan.linux, server.connect());
  try {
    return await untilAborted(call(channel), plan.context.signal);
  } finally {
    channel.close();
  }
}

async function waitUntilServed({ context }: MountPlan, keeper: Keeper, running: Promise<void>): Promise<void> {
  const timeout = AbortSignal.timeout(context.timeoutMs);
  await untilAborted(Promise.race([keeper.served, running]), context.signal, timeout).catch(async (error: unknown) => {
    if (!timeout.aborted) throw error;
    throw new HeadpondError("unavailable", `the mount was not served in time: ${(await keeper.status()).reason}`);
  });
}

async function statusOnceServed({ context }: MountPlan, keeper: Keeper): Promise<MountStatus> {
  await untilAborted(keeper.served, context.signal, AbortSignal.timeout(Math.min(context.timeoutMs, 5000))).catch(
    () => {},
  );
  return keeper.status();
}

function listenForCommands(
  { linux, keepers }: MountPlan,
  keeper: Keeper,
  actions: { readonly abort: () => Promise<void>; readonly retire: () => void },
): { close(): void } {
  const channels = new Set<Channel<None, ControlMethods>>();
  const listener = listenOn(linux, keepers.socketOf(keeper.record.device ?? keeper.record.id), (socket) => {
    const channel = new Channel<None, ControlMethods>(linux, socket);
    channels.add(channel);
    void channel.closed.then(() => channels.delete(channel));
    channel.handle({
      status: async () => ({ value: await keeper.status() }),
      share: () => ({ value: null, descriptors: keeper.descriptors }),
      retire: () => {
        actions.retire();
        return { value: null };
      },
      abort: () => actions.abort().then(() => ({ value: null })),
    });
  });
  return {
    close: () => {
      listener.close();
      for (const channel of channels) channel.close();
    },
  };
}
