/** Runs the programs of the test cluster: the shell scripts in scripts/kube, and kubectl and helm. */

import { spawn } from "node:child_process";
import { existsSync, mkdirSync, realpathSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { cacheDirectory, madeOnce } from "../processes/made-once.ts";

export const checkout = resolve(import.meta.dirname, "../../..");
export const toolsDirectory = join(cacheDirectory, "kube-tools");

const cgroupControllers = ["cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "systemd"];
const programs = ["micromamba", "apt-get", "debootstrap", "buildah", "ip", "nft", "openssl", "unshare", "nsenter"];
/** Maximum output that an error quotes. */
const quotedCharactersMax = 4000;

export type RunOptions = { readonly input?: string; readonly env?: NodeJS.ProcessEnv };

/** The reason why this machine cannot run the cluster, if any. Use it as a test's `skip` option. */
export function whyNoCluster(): string | undefined {
  if (process.getuid?.() !== 0) return "the Kubernetes cluster needs root";
  const controller = cgroupControllers.find((name) => !existsSync(`/sys/fs/cgroup/${name}/tasks`));
  if (controller !== undefined) return `the Kubernetes cluster needs cgroup v1 with ${controller}`;
  const path = [...(process.env["PATH"] ?? "").split(delimiter), "/usr/sbin"];
  const missing = programs.filter((name) => !path.some((directory) => existsSync(join(directory, name))));
  if (missing.length > 0) return `the Kubernetes cluster needs ${missing.join(", ")}`;
  mkdirSync(cacheDirectory, { recursive: true });
  const hidden = [checkout, cacheDirectory, tmpdir()].find((each) => /^\/(var|run|mnt)\//.test(realpathSync(each)));
  return hidden === undefined ? undefined : `Kubernetes nodes have their own /var, /run and /mnt, which hide ${hidden}`;
}

/** Installs the cluster's programs and the base image into `.cache/`, unless they are there. */
export async function installTools(): Promise<void> {
  await madeOnce(
    "kube-tools",
    () => undefined,
    () => runScript(tmpdir(), "install", []),
  );
}

/** Runs a script of scripts/kube for the cluster in `directory`. */
export function runScript(directory: string, name: string, args: readonly string[]): Promise<string> {
  const path = `${process.env["PATH"]}${delimiter}/usr/sbin`;
  const env = { ...process.env, PATH: path, KUBE_DIR: directory, KUBE_TOOLS: toolsDirectory };
  return run(join(checkout, "scripts/kube", name), args, { env });
}

/** Returns the standard output. Rejects, quoting both outputs, unless the exit code is 0. */
export function run(command: string, args: readonly string[], { input, env }: RunOptions = {}): Promise<string> {
  return new Promise((done, failed) => {
    const child = spawn(command, args, { env });
    let stdout = "";
    let stderr = "";
    child.stdout.setEncoding("utf8").on("data", (text: string) => (stdout += text));
    child.stderr.setEncoding("utf8").on("data", (text: string) => (stderr += text));
    // A program may exit without reading its input.
    child.stdin.on("error", () => {}).end(input);
    child.once("error", failed).once("close", (code, signal) => {
      if (code === 0) return done(stdout);
      const output = (stdout + stderr).slice(-quotedCharactersMax);
      failed(new Error(`${[command, ...args].join(" ").slice(0, 300)} ended with ${code ?? signal}:\n${output}`));
    });
  });
}
