/** `fuse mount|unmount|status`: the namespace or one model as a local directory. */

import { spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { errorFromDocument, HeadpondError, partlyDone, toHeadpondError } from "../../base/errors.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import { decodeTextFile } from "../../base/text-file.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { handedDescriptor } from "../../gateway/fuse/create-mount.ts";
import type { MountCredentials, MountStatus } from "../../gateway/fuse/messages.ts";
import { parseMountOptions } from "../../gateway/fuse/options.ts";
import type { Problem } from "../../gateway/fuse/session.ts";
import { requireLinux } from "../../io/fuse/linux.ts";
import { detachFileSystem } from "../../io/fuse/mounting.ts";
import { createLogger } from "../../io/pino-logger.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { userHubToken } from "../core/hub-token.ts";
import { waitWithDeadline } from "../core/wait-deadline.ts";
import { describeLost, describeStuck } from "./check-mounts.ts";
import { keep } from "./keep.ts";
import { type ControlChannel, Keepers, mountAt, mountPoint, type OrphanedMount } from "./keepers.ts";

type Flags = Readonly<Record<string, unknown>>;
type Outcome = { readonly status: MountStatus } | { readonly error: unknown };

const abortTimeoutMs = 5000;
const runDirectoryHelp =
  "Directory of the keepers' sockets and log (default: /run/headpond, or $XDG_RUNTIME_DIR/headpond)";
const mountDetails = `A model is shown at one commit for the life of the mount, and its load begins with the mount. Engines can start at once: reads wait for their bytes. Restarting the worker pauses the mount without failing any call.

Options for -o:
  rw                       Allow writing; a file is published when it is closed (default: ro)
  prefetch=model|file|off  Load the model, each file that is read, or only the blocks read (default: model)
  passthrough=on|off       Let the kernel read complete files from the cache (default: on)
  live                     Show files as they are now, without commits and links
  timeout=DURATION         How long a call waits through an outage (default: 10m)
  cache=DURATION           How long names and attributes are cached (default: 1s)
  uid=N,gid=N              Owner of all files (default: their creator, else the user who mounts)
  allow_other=on|off       Let other users in (default: on for root)
  ready=DIR                Without passthrough, link READY models to the worker's files/ at DIR`;

export function addFuse({ program, signal }: Commands): void {
  const fuse = program.command("fuse").description("Mount the namespace or a model as a local directory");
  const example = "headpond fuse mount /mnt/model hf://org/name";
  leaf(fuse, "mount", "Mount the namespace, a directory or a model", example, { details: mountDetails })
    .argument("<dir>", "Existing local directory, or /dev/fd/N for a FUSE descriptor that is already mounted")
    .argument("[path]", "Path, org/name or hf://org/name, optionally with @alias, @tag or @commit", "/")
    .option("-o, --option <options>", "Comma-separated mount options", (text, all?: string[]) => [...(all ?? []), text])
    .option("-f, --foreground", "Stay in the foreground, and unmount on SIGINT or SIGTERM")
    .option("--takeover", "Replace the running keeper of the mount without interrupting it, e.g. after an upgrade")
    .option(
      "--token-file <file>",
      "File with the mount's token, read again when it changes (default: this user's token)",
    )
    .option("--socket <path>", "The worker's fuse.sock (default: that of this machine's worker)")
    .option("--run-dir <dir>", runDirectoryHelp)
    .serve(signal, mount);
  leaf(fuse, "unmount", "Unmount a FUSE mount", "headpond fuse unmount /mnt/model", {
    isCluster: true,
    details:
      "Waits until closed files are published, and exits with 5 if one of them could not be, or if --force has discarded one. A publish that was about to commit may still do so.",
  })
    .argument("<dir>", "The mounted directory")
    .option("--force", "Unmount even if it is in use, and fail all further calls, also in containers")
    .option("--run-dir <dir>", runDirectoryHelp)
    .run(signal, unmount);
  leaf(fuse, "status", "Show this machine's FUSE mounts and their errors", "headpond fuse status", {
    isCluster: true,
    isDefault: true,
    details: "Exits with 4 if a mount is not being served.",
  })
    .argument("[dir]", "Show only this mount")
    .option("--run-dir <dir>", runDirectoryHelp)
    .run(signal, status);
}

async function mount(context: Context, flags: Flags, word: string, source: string): Promise<void> {
  const isChild = process.send !== undefined;
  try {
    const options = parseMountOptions((flags["option"] as string[] | undefined) ?? []);
    const linux = await requireLinux();
    const keepers = new Keepers(linux, flags["runDir"] as string | undefined);
    keepers.prepare();
    const isHanded = handedDescriptor(word) !== undefined;
    if (flags["foreground"] !== true && !isChild && !isHanded) return showMounted(context, await startKeeper(keepers));
    const directory = isHanded ? word : mountPoint(word);
    const logger = createLogger({
      level: context.flags.verbose === true ? "debug" : "info",
      fields: { mount: directory },
    });
    const credentials = credentialsOf(context, flags["tokenFile"] as string | undefined);
    const socket = flags["socket"] as string | undefined;
    const takesOver = flags["takeover"] === true;
    const plan = {
      context,
      linux,
      logger,
      keepers,
      directory,
      source: source.trim(),
      options,
      socket,
      takesOver,
      credentials,
    };
    await keep(plan, (ready) => (isChild ? reportToParent({ status: ready }) : showMounted(context, ready)));
  } catch (error) {
    if (isChild) reportToParent({ error: toHeadpondError(explainSystemError(error) ?? error).toJSON() });
    throw error;
  }
}

/** Runs this command again in the background, and waits until its mount is ready. */
function startKeeper(keepers: Keepers): Promise<MountStatus> {
  const logPath = join(keepers.directory, "fuse.log");
  const log = openSync(logPath, "a", 0o600);
  const args = [...process.execArgv, ...process.argv.slice(1)];
  const child = spawn(process.execPath, args, { detached: true, stdio: ["ignore", log, log, "ipc"] });
  closeSync(log);
  const cancel = (): void => void child.kill();
  process.once("SIGINT", cancel).once("SIGTERM", cancel);
  return new Promise<MountStatus>((done, fail) => {
    child.once("message", (outcome: Outcome) =>
      "status" in outcome ? done(outcome.status) : fail(errorFromDocument(outcome.error)),
    );
    child.once("error", fail);
    child.once("disconnect", () => fail(new HeadpondError("internal", `the keeper has exited: see ${logPath}`)));
  }).finally(() => child.unref());
}

function reportToParent(outcome: Outcome): void {
  if (process.connected) process.send?.(outcome, () => process.connected && process.disconnect?.());
}

function credentialsOf(context: Context, tokenFile: string | undefined): () => MountCredentials {
  const hubToken = userHubToken(process.env);
  const path = tokenFile === undefined ? undefined : resolve(tokenFile);
  const token = path === undefined ? context.token() : () => readToken(path);
  return () => ({ token: typeof token === "function" ? String(token()).trim() : token, hubToken });
}

function readToken(path: string): string {
  let token: string;
  try {
    token = decodeTextFile(readFileSync(path), path).trim();
  } catch (error) {
    throw new HeadpondError("invalid", `--token-file: ${(error as Error).message}`, { cause: error });
  }
  if (/^[!-~]+$/.test(token)) return token;
  throw new HeadpondError("invalid", `--token-file: ${path} does not hold one token`);
}

function showMounted({ output }: Context, mounted: MountStatus): void {
  output.message(mounted, `mounted ${describeView(mounted)} on ${mounted.directory}`);
  if (mounted.state !== "serving") output.note(`the mount is paused: ${mounted.reason}`);
  if (!mounted.passthrough && mounted.options.passthrough) output.note(`no passthrough: ${mounted.passthroughProblem}`);
}

async function unmount(context: Context, flags: Flags, word: string): Promise<number> {
  const linux = await requireLinux();
  const keepers = new Keepers(linux, flags["runDir"] as string | undefined);
  const directory = mountPoint(word);
  const mounted = mountAt(directory);
  const isForced = flags["force"] === true;
  const kept = mounted === undefined ? await keepers.connectAll(directory) : [keepers.connect(mounted) ?? []].flat();
  const lost: Problem[] = [];
  let discardedFiles = 0;
  try {
    for (const keeper of kept) {
      const last = isForced
        ? await statusOf(keeper, AbortSignal.timeout(abortTimeoutMs)).catch(() => undefined)
        : await waitForPublishes(context, keeper);
      lost.push(...((last?.server ?? last?.unserved)?.lost ?? []));
      if (isForced) discardedFiles += last?.server?.unpublished?.files ?? last?.unserved?.unpublishedFiles ?? 0;
    }
    if (mounted !== undefined) await detachFileSystem(linux, mounted, isForced);
    else if (kept.length === 0) throw notMounted(directory);
    else if (!isForced) {
      const remedy = "stop the containers and programs that use it, or add --force";
      throw new HeadpondError("overloaded", `${directory} is unmounted here, but still in use elsewhere: ${remedy}`);
    }
    if (mounted !== undefined && kept.length === 0) keepers.forget(mounted);
    // Without root the connection cannot always be aborted from outside. The keeper may exit before it replies.
    const aborts = isForced ? kept.map((keeper) => keeper.call("abort", null)) : [];
    await untilAborted(Promise.allSettled(aborts), AbortSignal.timeout(abortTimeoutMs)).catch(() => {});
  } finally {
    for (const keeper of kept) keeper.close();
  }
  const loss =
    describeLost(lost) ??
    (discardedFiles > 0 ? `discarded ${formatCount(discardedFiles, "unpublished file")}` : undefined);
  context.output.message(
    { directory, ...(loss && { lost, discardedFiles }) },
    `unmounted ${directory}${loss === undefined ? "" : `, but ${loss}`}`,
  );
  return loss === undefined ? 0 : partlyDone;
}

async function statusOf(keeper: ControlChannel, signal: AbortSignal): Promise<MountStatus | undefined> {
  const reply = keeper.call("status", null).catch(() => undefined);
  return (await untilAborted(reply, signal))?.value;
}

/** The last close of a file may leave its publish to the background. Returns the status after all have ended. */
function waitForPublishes(context: Context, keeper: ControlChannel): Promise<MountStatus | undefined> {
  const subject = { what: "publishing closed files", remedy: "the mount stays: `headpond fuse status` says why" };
  return waitWithDeadline(context, subject, async (signal, onProgress) => {
    let shown: string | undefined;
    for (let round = 0; ; round++) {
      const status = await statusOf(keeper, signal);
      if (status?.options.writable !== true) return status;
      const { server, unserved, directory, state } = status;
      const count = server === undefined ? unserved?.unpublishedFiles : (server.unpublished?.closedFiles ?? 0);
      if (count === 0) return status;
      const paused = `${directory} may have unpublished files, and ${status.reason}: start its worker, or discard them with --force`;
      if (state === "failing") throw new HeadpondError("unavailable", paused);
      const reason = server === undefined ? paused : describeStuck(server, context.clock.wallMs());
      if (reason !== undefined && reason !== shown) context.output.note(reason);
      shown = reason;
      onProgress(count ?? 0);
      if (round === 10 && server !== undefined)
        context.output.note(`waiting for ${count} closed files to be published`);
      await context.clock.sleep(server === undefined ? 1000 : 100, signal);
    }
  });
}

async function status(context: Context, flags: Flags, word: string | undefined): Promise<number> {
  const keepers = new Keepers(await requireLinux(), flags["runDir"] as string | undefined);
  const directory = word === undefined ? undefined : mountPoint(word);
  const mounts = (await keepers.statuses()).filter((each) => (directory ?? each.directory) === each.directory);
  if (directory !== undefined && mounts.length === 0) throw notMounted(directory);
  const { output } = context;
  output.result(mounts, () => {
    if (mounts.length === 0) output.line("there are no FUSE mounts");
    for (const [i, each] of mounts.entries()) {
      if (i > 0) output.line();
      output.line(output.bold(each.directory));
      output.facts(factsOf(each, context.clock.wallMs()));
    }
  });
  return mounts.every(({ state }) => state === "serving") ? 0 : 4;
}

function factsOf(mounted: MountStatus | OrphanedMount, nowMs: number): (readonly [string, string])[] {
  if (mounted.state === "no-keeper") {
    return [
      ["shows", mounted.source],
      ["state", "no keeper of this user is running: run headpond fuse mount again"],
    ];
  }
  const { view, state, reason, server, keeper, passthrough, passthroughProblem, readAheadBytes } = mounted;
  const problem = ({ timeMs, operation, path, message }: Problem): string =>
    `${operation} ${path}, ${formatDuration(Math.max(0, nowMs - timeMs))} ago: ${message}`;
  const facts: (readonly [string, string] | undefined)[] = [
    ["shows", describeView(mounted)],
    view.kind === "commit" && view.pod !== undefined ? ["pod", view.pod] : undefined,
    ["state", reason === undefined ? state : `${state}: ${reason}`],
    ["keeper", `pid ${keeper.pid}, release ${keeper.version}`],
    server && [
      "server",
      server.worker === undefined ? "the keeper" : `worker ${server.worker}, release ${server.version}`,
    ],
    [
      "passthrough",
      `${passthrough ? "on" : "off"}${passthroughProblem === undefined ? "" : `: ${passthroughProblem}`}`,
    ],
    ["kernel read-ahead", formatBytes(readAheadBytes)],
    server && ["open files", `${server.openFiles.passthrough} with passthrough, ${server.openFiles.cached} without`],
    server?.unpublished && [
      "unpublished",
      `${server.unpublished.files} files, ${formatBytes(server.unpublished.bytes)}`,
    ],
    server?.slowest && ["waiting", `${server.waitingRequests} calls; ${problem(server.slowest)}`],
    ...(server?.lost ?? []).map((each) => ["lost", problem(each)] as const),
    ...(server?.problems ?? []).map((each) => ["error", problem(each)] as const),
  ];
  return facts.filter((fact) => fact !== undefined);
}

function describeView({ source, view, options }: MountStatus): string {
  if (options.writable === true) return `${source} (writable)`;
  return view.kind === "commit" ? `${source} (commit ${view.commit.slice(0, 12)})` : source;
}

function notMounted(directory: string): HeadpondError {
  return new HeadpondError("not-found", `${directory} is not a FUSE mount of Headpond: see headpond fuse status`);
}
