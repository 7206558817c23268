/** Detects the hardware that engines compile for: with `nvidia-smi`, or from `/proc` and `/sys`. */

import { execFile } from "node:child_process";
import { readdir, readFile } from "node:fs/promises";
import { promisify } from "node:util";
import { HeadpondError } from "../base/errors.ts";

export type Gpu = {
  /** The vendor's name: `NVIDIA H100 80GB HBM3`. */
  readonly name: string;
  readonly driver: string | undefined;
};

/** Allows for a driver that takes seconds to wake its GPUs, but not for one that hangs. */
const timeoutMs = 30_000;
const pciClasses = { display: "03", accelerator: "12" };
/** NVIDIA, AMD and Intel. Other display devices are consoles. */
const gpuVendors = ["10de", "1002", "8086"];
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

/**
 * Describes this machine's accelerators, also from a container that has none of them: each kind's PCI ids, and the
 * name if NVIDIA's driver gives one.
 */
export async function findAccelerators(
  pciDirectory = "/sys/bus/pci/devices",
): Promise<{ readonly ids: readonly string[]; readonly name: string | undefined }> {
  const ids = new Set<string>();
  for (const address of await readdir(pciDirectory).catch(() => [])) {
    const field = async (name: string): Promise<string> =>
      (await readFile(`${pciDirectory}/${address}/${name}`, "utf8").catch(() => "")).trim().slice("0x".length);
    const kind = await field("class");
    const vendor = await field("vendor");
    const isGpu = kind.startsWith(pciClasses.display) && gpuVendors.includes(vendor);
    if (isGpu || kind.startsWith(pciClasses.accelerator)) ids.add(`${vendor}-${await field("device")}`);
  }
  return { ids: [...ids].sort(), name: (await readProc()).map(({ name }) => name).sort()[0] };
}

/** The CPU's vector extensions, for which engines without a GPU compile. */
export async function findCpuFeatures(): Promise<readonly string[]> {
  const text = await readFile("/proc/cpuinfo", "utf8").catch(() => "");
  const features = /^(?:flags|Features)\s*:(.*)$/m.exec(text)?.[1]?.split(" ") ?? [];
  return features.filter((name) => /^(sse|avx|amx|fma|f16c|asimd|sve|sme|bf16|i8mm)/.test(name)).sort();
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
