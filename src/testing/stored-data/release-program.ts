/** Runs the masters, workers, commands and SDK of a release from its sources, for the recorder. */

import { execFile } from "node:child_process";
import { globSync } from "node:fs";
import { rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { present } from "../../base/assert.ts";
import { MiB } from "../../base/units.ts";
import type { ConnectOptions, connect, HeadpondClient } from "../../client/connect.ts";
import type { NodeDisk as Disk } from "../../io/disk/node-disk.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { TlsOptions } from "../../io/tls/options.ts";
import type { formatMaster as format, NewJournal } from "../../server/master-directory.ts";
import { releaseSources } from "../processes/earlier-release.ts";
import { type ServerProcess, startConfiguredRole } from "../processes/role-process.ts";
import type { Release } from "./releases.ts";
import { tokens } from "./report.ts";

/**
 * Before 0.12.0, the unused parts of a state file held process memory. With this value, glibc fills new memory with
 * zeros. The first release knows no Hub, so the default of `startRole` is taken back.
 */
const environment = { MALLOC_PERTURB_: "255", HEADPOND_HUB_ENDPOINT: undefined };

/** The data names this address. It is loopback, but no test listens there. */
export const host = "127.77.0.1";

export class ReleaseProgram implements AsyncDisposable {
  readonly release: Release;
  /** The directory for configuration files, which are not recorded. */
  readonly settings: string;
  readonly #sources: string;
  readonly #program: readonly [string, string];
  readonly #started = new AsyncDisposableStack();

  private constructor(release: Release, sources: string, node: string, settings: string) {
    this.release = release;
    this.#sources = sources;
    this.#program = [node, join(sources, "bin/headpond")];
    this.settings = settings;
  }

  static async open(release: Release, settings: string): Promise<ReleaseProgram> {
    const { directory, node } = await releaseSources(release.commit);
    return new ReleaseProgram(release, directory, node, settings);
  }

  /** Imports one of the release's source files. The caller names the type, which today's module approximates. */
  import<Module>(path: string): Promise<Module> {
    return import(join(this.#sources, path));
  }

  async connect(options: ConnectOptions): Promise<HeadpondClient> {
    const path = this.release.isAtLeast("0.1.0") ? "src/client/connect.ts" : "src/client/client.ts";
    const sdk = await this.import<{ connect: typeof connect }>(path);
    return sdk.connect(options);
  }

  /** Like the command `format`, but with small segments, because a master reads its whole log when it starts. */
  async format(directory: string, journal: NewJournal): Promise<void> {
    const { formatMaster } = await this.#importFile<{ formatMaster: typeof format }>("master-directory.ts");
    const { NodeDisk } = await this.#importFile<{ NodeDisk: typeof Disk }>("node-disk.ts");
    const disk = new NodeDisk({ isPrivate: true });
    await formatMaster({ disk, clock: new NodeClock(), directory, journal, segmentBytes: MiB });
  }

  async start(role: "master" | "worker", config: object): Promise<ServerProcess> {
    const all = { ...config, ...(this.release.isAtLeast("0.1.0") && { hub: { endpoint: "off" } }) };
    const options = { program: this.#program, environment };
    const { process } = await startConfiguredRole(role, role, this.settings, all, options);
    this.#started.defer(async () => {
      await process.stop("SIGKILL");
      if (process.child.exitCode !== 0) console.error(`the ${role} did not stop cleanly:\n${process.log}`);
    });
    return process;
  }

  /** Runs a command with a configuration file. */
  async run(args: readonly string[], config: object = {}): Promise<void> {
    const file = join(this.settings, "command.yaml");
    await writeFile(file, JSON.stringify(config));
    const env = { ...environment, ...(this.release.isAtLeast("0.1.0") && { HEADPOND_TOKEN: tokens.admin }) };
    const [node, bin] = this.#program;
    await promisify(execFile)(node, [bin, ...args, "--config", file], { env });
  }

  /** Replaces `directory` with a backup, which it makes with the command. */
  async backUp(master: string, directory: string, tls?: TlsOptions): Promise<void> {
    await rm(directory, { recursive: true, force: true });
    await this.run(["journal", "backup", directory, "--masters", master], { ...(tls && { tls }) });
  }

  /** Kills the roles that still run after a failure, and prints their logs. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#started.disposeAsync();
  }

  /** For files that have moved between releases. */
  #importFile<Module>(name: string): Promise<Module> {
    return this.import(
      present(globSync(`src/{cli,io,server}/**/${name}`, { cwd: this.#sources })[0], `the release has ${name}`),
    );
  }
}
