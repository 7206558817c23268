/** `master` and `worker`: run one role from a configuration file until it is signalled to stop. */

import { Option } from "commander";
import { formatAddress, masterPortDefault, parseMasterAddresses } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { HeadpondError } from "../base/errors.ts";
import { parseMasterId } from "../base/ids.ts";
import { explainSystemError } from "../base/system-errors.ts";
import type { JoinOptions } from "../server/joining.ts";
import type { Runtime, Served } from "../server/serve.ts";
import type { Role } from "../server/stored-tls.ts";
import { type Commands, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";
import type { Joined } from "./security/join-by-token.ts";

export function addRoles({ program, signal }: Commands): void {
  leaf(program, "master", "Run a master", "headpond master --config headpond.yaml", {
    details: "Masters store the namespace and coordinate the workers. Runs in the foreground until SIGINT or SIGTERM.",
  })
    .option(
      "--join <addresses>",
      "Join an existing cluster: comma-separated host:port of its masters, or a token from `certs invite`",
    )
    .option("--replace <id>", "With --join: remove this dead master from the cluster")
    .option("--learner", "With --join: replicate the log without voting")
    .addOption(
      new Option(
        "--auto-join <addresses>",
        "For a service or a StatefulSet: bootstrap, restart or replace a lost disk as needed. Takes the host:port of all masters",
      ).conflicts(["replace", "learner"]),
    )
    .option("--restore-request <file>", "With --auto-join: carry out the restore that this file asks for, if it exists")
    .serve(signal, async (context, flags) =>
      serveRole(context, "master", flags["join"], async (config, runtime, masters) => {
        if (flags["autoJoin"] !== undefined) {
          if (flags["join"] !== undefined && masters === undefined)
            throw new HeadpondError(
              "invalid",
              "with --auto-join, --join takes only a token of `headpond certs invite`",
            );
          const { serveAutoJoining } = await import("../server/auto-join.ts");
          const seeds = parseMasterAddresses(String(flags["autoJoin"])).map(formatAddress);
          return serveAutoJoining(
            config,
            runtime,
            { seeds, restoreFile: flags["restoreRequest"] as string | undefined },
            signal,
          );
        }
        // A token without masters is for the initial masters, and provides only the certificate.
        const seeds = masters === undefined ? flags["join"] : masters.length > 0 ? masters.join(",") : undefined;
        const { serveMaster } = await loadMaster();
        return serveMaster(config, runtime, { join: joinOptions({ ...flags, join: seeds }, context, signal) });
      }),
    );
  leaf(program, "worker", "Run a worker with its gateways", "headpond worker --config headpond.yaml", {
    details:
      "Workers cache file data and serve it to clients and to each other. Runs in the foreground until SIGINT or SIGTERM.",
  })
    .option("--join <token>", "Obtain or renew this machine's certificate with a token from `certs invite`")
    .serve(signal, async (context, flags) =>
      serveRole(context, "worker", flags["join"], async (config, runtime) =>
        config["worker.node"] === undefined
          ? (await loadWorker()).serveWorker(config, runtime)
          : (await import("../server/serve-node-worker.ts")).serveNodeWorker(
              config["worker.node"],
              config,
              runtime,
              signal,
            ),
      ),
    );
}

/** Loads a role's configuration, after redeeming `join` if it is a token. A worker accepts nothing else. */
async function prepareRole(
  context: Context,
  role: Role,
  join: unknown,
): Promise<{ readonly config: Config } & Partial<Joined>> {
  const { loadCommandRoleConfig } = await import("./core/role-config.ts");
  if (join !== undefined && (await import("../io/tls/invitation.ts")).isToken(String(join))) {
    const { joinByToken } = await import("./security/join-by-token.ts");
    const joined = await joinByToken(
      loadCommandRoleConfig(context, role, { masters: [] }),
      role,
      String(join),
      context.clock.wallMs(),
    );
    return { ...joined, config: loadCommandRoleConfig(context, role, joined) };
  }
  if (join === undefined || role === "master") return { config: loadCommandRoleConfig(context, role) };
  throw new HeadpondError(
    "invalid",
    "--join takes a token of `headpond certs invite`; set the masters in worker.masters",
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
    ...(context.flags.timeout === undefined ? {} : { timeoutMs: context.timeoutMs }),
    signal,
  };
}

/** Loads a role's code lazily, so that short commands start faster and a worker loads no master code. */
export async function loadMaster(): Promise<
  typeof import("../server/serve.ts") & typeof import("../server/serve-master.ts")
> {
  return { ...(await import("../server/serve.ts")), ...(await import("../server/serve-master.ts")) };
}

export async function loadWorker(): Promise<
  typeof import("../server/serve.ts") & typeof import("../server/serve-worker.ts")
> {
  return { ...(await import("../server/serve.ts")), ...(await import("../server/serve-worker.ts")) };
}

/** Starts a role, prints the ready line, waits for a signal and shuts down. `masters` are those of a join token. */
async function serveRole(
  context: Context,
  role: Role,
  join: unknown,
  serve: (config: Config, runtime: Runtime, masters: readonly string[] | undefined) => Promise<Served>,
): Promise<number> {
  const start = async (): Promise<Served> => {
    const { config, masters, warnings = [] } = await prepareRole(context, role, join);
    const [{ makeRuntime }, { withTls }] = await Promise.all([
      import("../server/serve.ts"),
      import("../server/with-tls.ts"),
    ]);
    const runtime = makeRuntime(config);
    for (const warning of warnings) runtime.logger.warn(warning);
    const started = await withTls(await serve(config, runtime, masters), config, role, runtime);
    return { ...started, warnings: [...warnings, ...(started.warnings ?? [])] };
  };
  const served = await start().catch((error: unknown) => {
    throw startError(error);
  });
  announce(context, served);
  await whenStopped(context.signal);
  await served.close();
  return 0;
}

/** Converts Node's system errors at startup to a `HeadpondError` with advice. */
export function startError(error: unknown): unknown {
  return explainSystemError(error, "cannot start") ?? error;
}

/**
 * Prints the ready line, the first on stdout, with all listen addresses. With `--json` it is a `ReadyLine`. Otherwise
 * `labels` replace the names of endpoints.
 */
export function announce(context: Context, served: Served, labels: Readonly<Record<string, string>> = {}): void {
  const { masters, endpoints, workers, directory, warnings = [] } = served;
  const document = { event: "ready", masters, endpoints, workers, dir: directory };
  context.output.result(document, () => {
    context.output.facts([
      ...(masters.length === 0 ? [] : [["masters", masters.join(", ")] as const]),
      ...Object.entries(endpoints)
        .filter(([name]) => name !== "rpc")
        .map(([name, address]) => [labels[name] ?? name, address] as const),
      ...workers.map((worker) => ["worker", `${worker.id} at ${worker.place}, ${worker.http}`] as const),
      ...(served.isTlsRequired === true
        ? [["tls", "required: clients on other machines use https:// and must trust tls.ca"] as const]
        : []),
      ["files in", directory],
      ...warnings.map((warning) => ["WARNING", warning] as const),
      // Other commands find only a local master on the default port without being told.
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
