/**
 * The real Hugging Face clients for tests: each version in a virtual environment of its own under `.cache/`, made once.
 * Where there is no Python, or nothing can be installed, the reason is answered, for a test to skip by name.
 */

import { spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import { installForRelease } from "../release-check.ts";
import { cacheDirectory, madeOnce } from "./made-once.ts";

export type PythonClient = { readonly bin: string } | { readonly missing: string };

/** The versions of `huggingface_hub` that are tested: the first in every run, and the others in the release check. */
export const hfVersions = ["2.10.0", "1.33.0", "0.36.2"] as const;

export function findHfClient(version: (typeof hfVersions)[number]): Promise<PythonClient> {
  const install = (): Promise<PythonClient> =>
    pythonClient(`hf-${version}`, [`huggingface_hub${version.startsWith("0.") ? "[hf_xet]" : ""}==${version}`]);
  return version === hfVersions[0] ? install() : installForRelease(install);
}

/** `requirements` as pip takes them, installed as `.cache/<name>`. With `base`, a Python, it also has that one's packages. */
export async function pythonClient(
  name: string,
  requirements: readonly string[],
  base?: string,
): Promise<PythonClient> {
  // One shared pip, because installing it takes longer than most packages.
  const pip = await environment("pip", (directory) => [["python3", "-m", "venv", directory]]);
  if ("missing" in pip) return pip;
  // Skip compiling: only a few modules are imported, and they are compiled on first use.
  const install = ["install", "--quiet", "--disable-pip-version-check", "--no-input", "--no-compile", ...requirements];
  return environment(name, (directory) => [
    [
      base ?? "python3",
      "-m",
      "venv",
      "--without-pip",
      ...(base === undefined ? [] : ["--system-site-packages"]),
      directory,
    ],
    [path.join(pip.bin, "pip"), "--python", path.join(directory, "bin/python"), ...install],
  ]);
}

/** A command with its arguments, or a function that prepares files for the next command. */
type InstallStep = readonly string[] | (() => void);

/** Runs the steps once, to install `.cache/<name>`. */
export function environment(
  name: string,
  stepsIn: (directory: string) => readonly InstallStep[],
): Promise<PythonClient> {
  const directory = path.join(cacheDirectory, name);
  const client = { bin: path.join(directory, "bin") };
  const mark = path.join(directory, ".installed");
  const find = (): PythonClient | undefined => (existsSync(mark) ? client : undefined);
  return madeOnce(name, find, async () => {
    rmSync(directory, { recursive: true, force: true });
    for (const step of stepsIn(directory)) {
      if (typeof step === "function") {
        step();
        continue;
      }
      const [command = "", ...args] = step;
      const { exitCode, stderr } = await run(command, args, { timeoutMs: 600_000 });
      if (exitCode === 0) continue;
      const why = stderr.trim().split("\n").at(-1) ?? "";
      return { missing: `${command} ${args.join(" ").slice(0, 200)} failed (${exitCode}): ${why}` };
    }
    writeFileSync(mark, "");
    return client;
  });
}

export type RunResult = { readonly exitCode: number; readonly stdout: string; readonly stderr: string };

/** Runs to the end, or to `timeoutMs`, after which it is killed. */
export function run(
  command: string,
  args: readonly string[],
  options: { readonly env?: Readonly<Record<string, string>>; readonly timeoutMs?: number } = {},
): Promise<RunResult> {
  return new Promise((resolve) => {
    const env = options.env === undefined ? process.env : { ...process.env, ...options.env };
    const child = spawn(command, [...args], { env, stdio: ["ignore", "pipe", "pipe"] });
    let stdout = "";
    let stderr = "";
    child.stdout.on("data", (chunk: Buffer) => (stdout += chunk));
    child.stderr.on("data", (chunk: Buffer) => (stderr += chunk));
    const timer = setTimeout(() => child.kill("SIGKILL"), options.timeoutMs ?? 60_000);
    const end = (exitCode: number, more = ""): void => {
      clearTimeout(timer);
      resolve({ exitCode, stdout, stderr: stderr + more });
    };
    child.on("error", (error) => end(-1, error.message));
    child.on("close", (code, signal) => end(code ?? -1, signal === null ? "" : `killed by ${signal}`));
  });
}

/** The surroundings of a client that has never run before and knows no other hub. */
export function clientEnvironment(endpoint: string, home: string): Record<string, string> {
  return {
    HF_ENDPOINT: endpoint,
    HF_HOME: home,
    HF_TOKEN: "",
    HF_HUB_DISABLE_TELEMETRY: "1",
    // Else `hf` asks PyPI for its newest version.
    HF_HUB_DISABLE_UPDATE_CHECK: "1",
    HF_HUB_DISABLE_PROGRESS_BARS: "1",
    HF_HUB_OFFLINE: "",
    NO_PROXY: "127.0.0.1",
    no_proxy: "127.0.0.1",
  };
}

/** SHA-256 of every file below `directory`, links followed, by relative path. */
export function digestsBelow(directory: string): Record<string, string> {
  const result: Record<string, string> = {};
  const visit = (relative: string): void => {
    for (const name of readdirSync(path.join(directory, relative)).sort()) {
      const child = path.join(relative, name);
      if (statSync(path.join(directory, child)).isDirectory()) visit(child);
      else result[child] = sha256(readFileSync(path.join(directory, child)));
    }
  };
  visit("");
  return result;
}

export function sha256(bytes: Uint8Array): string {
  return createHash("sha256").update(bytes).digest("hex");
}
