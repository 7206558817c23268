/**
 * A mount namespace for tests of FUSE mounts. The test's own process never touches a mount: its commands do. When the
 * namespace is closed, or the test's process dies, every FUSE connection in it is aborted, so that no process stays in
 * an uninterruptible wait and no mount is left.
 */

import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { createInterface } from "node:readline";
import { whyNoMounts } from "../processes/small-disk.ts";

export type CommandResult = { readonly code: number | string; readonly stdout: string; readonly stderr: string };

/** A running command. It can be steered by lines on its standard input. */
export type Command = {
  readonly child: ChildProcess;
  readonly ended: Promise<CommandResult>;
  /** Rejects if the command ends first. */
  nextLine(): Promise<string>;
  /** Sends a line and returns the next one. */
  ask(line?: string): Promise<string>;
};

/** `/run` is private, so that the keepers' sockets are too. The script continues when its input is closed. */
const holderScript = `
mount -t tmpfs tmpfs /run && echo ready || exit
inherited=$(grep ' - fuse' /proc/self/mountinfo | cut -d' ' -f1 | xargs)
read -r _
grep ' - fuse' /proc/self/mountinfo | while read -r id _ _ _ directory _; do
  case " $inherited " in *" $id "*) ;; *) umount --no-canonicalize --internal-only --force --lazy "$(printf "\${directory//%/%%}")" ;; esac
done`;

let interpreter: string | undefined;

/** The command that runs Python with only its standard library. Launchers and `site` would cost ten times its start. */
export function python(): string[] {
  interpreter ??= spawnSync("python3", ["-ISc", "import sys; print(sys.executable)"]).stdout?.toString().trim() ?? "";
  return [interpreter, "-IS"];
}

/** Why no FUSE mount can be made here; false if one can. */
export function whyNoFuse(): string | false {
  if (!existsSync("/dev/fuse")) return "this machine has no /dev/fuse";
  return whyNoMounts() || (python()[0] === "" && "python3 is not installed");
}

export class MountNamespace implements AsyncDisposable {
  readonly #holder: ChildProcess;
  readonly #running = new Set<Command>();

  private constructor(holder: ChildProcess) {
    this.#holder = holder;
  }

  static async open(): Promise<MountNamespace> {
    // In its own process group, so that it outlives a test runner that kills the test's group.
    const holder = spawn("unshare", ["--mount", "bash", "-c", holderScript], {
      stdio: ["pipe", "pipe", "ignore"],
      detached: true,
    });
    await Promise.race([once(holder.stdout, "data"), once(holder, "exit")]);
    if (holder.exitCode !== null) throw new Error("no mount namespace could be made");
    return new MountNamespace(holder);
  }

  /** The words that run a command in the namespace. */
  get prefix(): readonly string[] {
    return ["nsenter", `--mount=/proc/${this.#holder.pid}/ns/mnt`];
  }

  start(words: readonly string[], environment: NodeJS.ProcessEnv = {}): Command {
    const [program = "", ...args] = [...this.prefix, ...words];
    const child = spawn(program, args, { env: { ...process.env, LC_ALL: "C", NO_COLOR: "1", ...environment } });
    let stdout = "";
    let stderr = "";
    child.stdout.on("data", (chunk: Buffer) => (stdout += chunk.toString()));
    child.stderr.on("data", (chunk: Buffer) => (stderr += chunk.toString()));
    child.stdin.on("error", () => {});
    const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
    const ended = once(child, "close").then(([code, signal]) => {
      this.#running.delete(command);
      return { code: (code ?? signal) as number | string, stdout, stderr };
    });
    const nextLine = async (): Promise<string> => {
      const next = await lines.next();
      if (next.done === true) throw new Error(`${words[0]} ended with ${(await ended).code}: ${stderr}`);
      return next.value;
    };
    const ask = (line = ""): Promise<string> => {
      child.stdin.write(`${line}\n`);
      return nextLine();
    };
    const command: Command = { child, ended, nextLine, ask };
    this.#running.add(command);
    return command;
  }

  /** Returns the output of a command that must succeed. */
  async run(words: readonly string[], environment?: NodeJS.ProcessEnv): Promise<string> {
    const { code, stdout, stderr } = await this.start(words, environment).ended;
    if (code !== 0) throw new Error(`${words.join(" ").slice(0, 400)} ended with ${code}: ${stdout}${stderr}`);
    return stdout.trim();
  }

  shell(script: string): Promise<string> {
    return this.run(["bash", "-eo", "pipefail", "-c", script]);
  }

  /** How this process reaches a path of the namespace. */
  path(inside: string): string {
    return `/proc/${this.#holder.pid}/root${inside}`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const exited = once(this.#holder, "exit");
    this.#holder.stdin?.end();
    await exited;
    for (const { child } of this.#running) child.kill("SIGKILL");
  }
}
