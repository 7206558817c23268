/**
 * Azurite (MIT), Microsoft's own emulator of Azure Storage, for tests. With all that it needs it is 190 MB, so it is no package of ours: it is taken from the PATH, or from the
 * repository's cache, into which npm installs it once.
 */

import { execFile } from "node:child_process";
import fs from "node:fs";
import path from "node:path";
import { promisify } from "node:util";
import { cacheDirectory, madeOnce } from "./made-once.ts";
import { startServerProgram } from "./server-program.ts";

export type AzureServer = {
  readonly endpoint: string;
  readonly accountName: string;
  /** The well-known key of all emulators. */
  readonly accountKey: string;
  readonly close: () => Promise<void>;
};

const version = "3.35.0";
const installed = path.join(cacheDirectory, `azurite-${version}`);
const program = "node_modules/azurite/dist/src/blob/main.js";
const installTimeoutMs = 5 * 60_000;
const accountName = "devstoreaccount1";
const accountKey = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/** Its blobs are in memory. */
export async function startAzureServer(): Promise<AzureServer | { readonly missing: string }> {
  const found = await findAzurite();
  if ("missing" in found) return found;
  const { port, close } = await startServerProgram(process.execPath, (port) => ({
    args: [
      ...[found.program, "--blobHost", "127.0.0.1", "--blobPort", String(port), "--inMemoryPersistence", "--silent"],
      // It would send telemetry to Microsoft, and refuse newer protocol versions.
      ...["--disableTelemetry", "--skipApiVersionCheck"],
    ],
  }));
  return { endpoint: `http://127.0.0.1:${port}/${accountName}`, accountName, accountKey, close };
}

export async function findAzurite(): Promise<{ readonly program: string } | { readonly missing: string }> {
  const places = (process.env["PATH"] ?? "").split(":").map((directory) => path.join(directory, "azurite-blob"));
  const onPath = places.find((file) => fs.existsSync(file));
  if (onPath !== undefined) return { program: fs.realpathSync(onPath) };
  const found = { program: path.join(installed, program) };
  try {
    const find = (): typeof found | undefined => (fs.existsSync(installed) ? found : undefined);
    return await madeOnce("azurite", find, () => install().then(() => found));
  } catch (error) {
    return { missing: `azurite could not be installed: ${(error as Error).message.slice(-400)}` };
  }
}

async function install(): Promise<void> {
  const directory = fs.mkdtempSync(`${installed}-`);
  try {
    const args = [
      "install",
      "--prefix",
      directory,
      "--no-audit",
      "--no-fund",
      "--ignore-scripts",
      `azurite@${version}`,
    ];
    await promisify(execFile)("npm", args, { cwd: directory, timeout: installTimeoutMs });
    fs.renameSync(directory, installed);
  } finally {
    fs.rmSync(directory, { recursive: true, force: true });
  }
}
