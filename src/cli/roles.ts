/** `master` and `worker`: one role from a configuration file, until it is told to stop. */

import { masterPortDefault } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { type ErrorCode, HeadpondError } from "../base/errors.ts";
import { parseMasterId } from "../base/ids.ts";
import { action, type Commands, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";
import type { JoinOptions } from "./roles/joining.ts";
import type { Served } from "./roles/serve.ts";
import type { Joined } from "./security/join-by-token.ts";

export function addRoles({ program, signal }: Commands): void {
  leaf(program, "master", "run a master", "headpond master --config headpond.yaml")
    .option(
      "--join <addresses>",
      "become a member of the cluster of these masters (host:port, comma separated), or of that of a token of `certs invite`",
    )
    .option("--replace <id>", "with --join: a dead master that goes out in the same breath")
    .option("--learner", "with --join: receive the log, but do not vote")
    .action(
      action(signal, async (context, flags) =>
        serveRole(context, context.loadConfig().config, async (given) => {
          const { config, masters } = await withToken(context, "master", flags["join"]);
          // A token without masters is for the first ones: it gives the certificate only.
          const seeds = masters === undefined ? flags["join"] : masters.length > 0 ? masters.join(",") : undefined;
          const { makeRuntime, serveMaster } = await loadMaster();
          const join = joinOptions({ ...flags, join: seeds }, context, signal);
          return serveMaster(config ?? given, makeRuntime(config ?? given), { join });
        }),
      ),
    );
  leaf(program, "worker", "run a worker with its gateways", "headpond worker --config headpond.yaml")
    .option("--join <token>", "get this machine its certificate by a token of `headpond certs invite`")
    .action(
      action(signal, async (context, flags) =>
        serveRole(context, context.loadConfig().config, async (given) => {
          const { config = given } = await withToken(context, "worker", flags["join"]);
          const { makeRuntime, serveWorker } = await loadWorker();
          return serveWorker(config, makeRuntime(config));
        }),
      ),
    );
}

/** Empty when `join` is no token. Throws `invalid` for a worker, which joins by nothing else. */
async function withToken(context: Context, role: "master" | "worker", join: unknown): Promise<Partial<Joined>> {
  if (join === undefined) return {};
  const { isToken } = await import("../io/tls/invitation.ts");
  if (isToken(String(join))) {
    const { joinByToken } = await import("./security/join-by-token.ts");
    return joinByToken(context.loadConfig(), role, String(join));
  }
  if (role === "master") return {};
  throw new HeadpondError(
    "invalid",
    "--join takes a token of `headpond certs invite`; masters stand in worker.masters",
  );
}

function joinOptions(
  flags: Readonly<Record<string, unknown>>,
  context: Context,
  signal: AbortSignal,
): JoinOptions | undefined {
  const { join, replace, learner = false } = flags;
  if (join === undefined) {
    const [alone] = ["replace", "learner"].filter((name) => flags[name] !== undefined);
    if (alone !== undefined) throw new HeadpondError("invalid", `--${alone} goes with --join HOST:PORT of a master`);
    return undefined;
  }
  return {
    seeds: String(join)
      .split(",")
      .map((seed) => seed.trim()),
    replace: replace === undefined ? undefined : parseMasterId(replace),
    learner: learner === true,
    ...(context.flags.timeout === undefined ? {} : { patienceMs: context.timeoutMs }),
    signal,
  };
}

/** The code of a role, with all its libraries, is loaded only by the commands that need it: `fs ls` starts sooner, and a worker has no code of masters. */
export async function loadMaster(): Promise<
  typeof import("./roles/serve.ts") & typeof import("./roles/serve-master.ts")
> {
  return { ...(await import("./roles/serve.ts")), ...(await import("./roles/serve-master.ts")) };
}

export async function loadWorker(): Promise<
  typeof import("./roles/serve.ts") & typeof import("./roles/serve-worker.ts")
> {
  return { ...(await import("./roles/serve.ts")), ...(await import("./roles/serve-worker.ts")) };
}

/** Starts, prints the ready line, waits for the signal, ends in order. */
async function serveRole(
  context: Context,
  config: Config,
  start: (config: Config) => Promise<Served>,
): Promise<number> {
  const served = await start(config).catch((error: unknown) => {
    throw startError(error);
  });
  announce(context, served);
  await whenStopped(context.signal);
  await served.close();
  return 0;
}

/** Why the system would not let a role start, in our words: such errors carry Node's codes, not ours. */
export function startError(error: unknown): unknown {
  if (!(error instanceof Error) || error instanceof HeadpondError) return error;
  const [code, advice] = systemErrors[String((error as NodeJS.ErrnoException).code)] ?? [];
  return code === undefined
    ? error
    : new HeadpondError(code, `cannot start: ${error.message}: ${advice}`, { cause: error });
}

const systemErrors: Readonly<Record<string, readonly [ErrorCode, string]>> = {
  EADDRINUSE: ["unavailable", "another process listens there: stop it, or choose another address"],
  EADDRNOTAVAIL: ["invalid", "this machine does not have that address"],
  EACCES: ["denied", "give this user the right to it, or choose another"],
  EPERM: ["denied", "give this user the right to it, or choose another"],
  EROFS: ["read-only", "choose a directory that can be written"],
  ENOSPC: ["no-space", "make room, then start again"],
  EDQUOT: ["no-space", "raise the quota, then start again"],
  ENOENT: ["not-found", "choose a place where a directory can be made"],
  ENOTDIR: ["not-a-directory", "choose a directory"],
  EEXIST: ["not-a-directory", "choose a directory"],
  EMFILE: ["overloaded", "raise the limit of open files (ulimit -n)"],
};

/** The ready line, the first one on stdout: where everything listens. With `--json` a document, as `ReadyLine`. */
export function announce(context: Context, served: Served): void {
  const { masters, endpoints, workers, directory, warnings = [] } = served;
  const document = { event: "ready", masters, endpoints, workers, dir: directory };
  context.output.result(document, () => {
    context.output.facts([
      ...(masters.length === 0 ? [] : [["masters", masters.join(", ")] as const]),
      ...Object.entries(endpoints).filter(([name]) => name !== "rpc"),
      ...workers.map((worker) => ["worker", `${worker.id} at ${worker.place}, ${worker.http}`] as const),
      ["files in", directory],
      ...warnings.map((warning) => ["WARNING", warning] as const),
      // What other commands look for by themselves is a master on the default port of this machine.
      ...(masters.length === 0 || masters.includes(`127.0.0.1:${masterPortDefault}`)
        ? []
        : [["commands", `export HEADPOND_MASTERS=${masters.join(",")}`] as const]),
    ]);
    context.output.line("ready; Ctrl-C stops");
  });
}

export function whenStopped(signal: AbortSignal): Promise<void> {
  return new Promise((done) => {
    if (signal.aborted) done();
    else signal.addEventListener("abort", () => done(), { once: true });
  });
}
