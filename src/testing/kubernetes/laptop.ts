/** A user's shell, with `headpond`, `kubectl`, `helm` and the chart. Variables and background jobs outlast a command. */

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { headpondBin } from "../processes/role-process.ts";
import type { TestCluster } from "./cluster.ts";
import { checkout } from "./scripts.ts";

const endMarker = "the commands ended with ";
/** Each cluster has its own network, so a context selects that cluster's programs. */
const profile = `exec 2>&1
set -o pipefail
trap 'kill -- -$$' EXIT
in_context() {
  local tool=$1 context=home args=()
  while shift && (($#)); do
    case $1 in --context | --kube-context) shift; context=$1 ;; *) args+=("$1") ;; esac
  done
  "$HOME/.$context/$tool" "\${args[@]}"
}
kubectl() { in_context kubectl "$@"; }
helm() { in_context helm "$@"; }
headpond() { "$NODE" "$PROGRAM" "$@"; }
`;

export class Laptop implements Disposable {
  /** The home and working directory. */
  readonly directory: string;
  readonly #shell: ChildProcessWithoutNullStreams;
  readonly #lines: AsyncIterator<string>;

  /** `home` is the current context. The shell's `localhost` is that cluster's control plane. */
  constructor(contexts: { readonly home: TestCluster } & Readonly<Record<string, TestCluster>>) {
    const cwd = mkdtempSync(join(contexts.home.directory, "laptop-"));
    this.directory = cwd;
    symlinkSync(join(checkout, "deploy"), join(cwd, "deploy"));
    for (const [name, { directory }] of Object.entries(contexts))
      symlinkSync(join(directory, "bin"), join(cwd, `.${name}`));
    const env = { PATH: process.env["PATH"], HOME: cwd, NODE: process.execPath, PROGRAM: headpondBin };
    this.#shell = spawn("nsenter", ["-t", contexts.home.controlPid, "-n", "bash", "--norc"], {
      cwd,
      env,
      detached: true,
    });
    this.#lines = createInterface({ input: this.#shell.stdout })[Symbol.asyncIterator]();
    this.#shell.stdin.write(profile);
  }

  /** Returns both outputs. Rejects at the first command that fails. */
  async run(commands: string): Promise<string> {
    writeFileSync(
      join(this.directory, ".commands"),
      `trap 'status=$?; trap - ERR; return 0' ERR\n${commands}\nstatus=0\n`,
    );
    this.#shell.stdin.write(`status=2; . ~/.commands </dev/null; trap - ERR; echo; echo "${endMarker}$status"\n`);
    for (let output = ""; ;) {
      const { done, value: line } = await this.#lines.next();
      if (line === `${endMarker}0`) return output;
      if (done === true || line.startsWith(endMarker))
        throw new Error(`${commands}\n${output}${line ?? "the shell has ended"}`);
      output += `${line}\n`;
    }
  }

  [Symbol.dispose](): void {
    this.#shell.kill();
    rmSync(this.directory, { recursive: true, force: true });
  }
}
