/** Detects this machine's GPU and driver, with `nvidia-smi` or else from `/proc`. */

import { execFile } from "node:child_process";
import { readdir, readFile } from "node:fs/promises";
import { promisify } from "node:util";
import { HeadpondError } from "../../base/errors.ts";

export type Gpu = {
  /** The vendor's name: `NVIDIA H100 80GB HBM3`. */
  readonly name: string;
  readonly driver: string | undefined;
};

/** Allows for a driver that takes seconds to wake its GPUs, but not for one that hangs. */
const timeoutMs = 30_000;
const procDirectory = "/proc/driver/nvidia";

/** Throws `invalid` if there is no GPU, or more than one kind. */
export async function findGpu(): Promise<Gpu> {
  const gpus = (await runNvidiaSmi()) ?? (await readProc());
  const [first] = gpus;
  if (first === undefined) {
    throw new HeadpondError(
      "invalid",
      "--gpu auto: neither nvidia-smi nor /proc shows a GPU here: name it, e.g. --gpu H100",
    );
  }
  const names = [...new Set(gpus.map(({ name }) => name))];
  if (names.length === 1) return first;
  throw new HeadpondError("invalid", `--gpu auto: this machine has ${names.join(" and ")}: choose one with --gpu`);
}

/** The lines of `--query-gpu=name,driver_version --format=csv,noheader`. */
export function parseNvidiaSmi(text: string): readonly Gpu[] {
  return text
    .split("\n")
    .filter((line) => line.trim() !== "")
    .map((line) => {
      const [name = "", driver] = line.split(",").map((part) => part.trim());
      return { name, driver };
    });
}

async function runNvidiaSmi(): Promise<readonly Gpu[] | undefined> {
  const query = ["--query-gpu=name,driver_version", "--format=csv,noheader"];
  try {
    const { stdout } = await promisify(execFile)("nvidia-smi", query, { timeout: timeoutMs });
    const gpus = parseNvidiaSmi(stdout);
    return gpus.length === 0 ? undefined : gpus;
  } catch {
    return undefined;
  }
}

async function readProc(): Promise<readonly Gpu[]> {
  const devices = await readdir(`${procDirectory}/gpus`).catch(() => []);
  const version = await readFile(`${procDirectory}/version`, "utf8").catch(() => "");
  const driver = /\s([0-9]+(?:\.[0-9]+)+)\s/.exec(version)?.[1];
  const texts = await Promise.all(
    devices.map((device) => readFile(`${procDirectory}/gpus/${device}/information`, "utf8").catch(() => "")),
  );
  return texts.flatMap((text) => {
    const name = /^Model:\s*(.+)$/m.exec(text)?.[1]?.trim();
    return name === undefined ? [] : [{ name, driver }];
  });
}
