/** A stock Hugging Face client for the quickstart. It is installed into `cache` once. */

import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { say } from "./fleet.ts";

const hubClient = "huggingface_hub==2.10.0";

/**
 * Downloads files of the model `name` through the mirror at `endpoint`, with huggingface_hub, or with @huggingface/hub
 * where there is no Python. Returns the name of the client.
 */
export async function downloadWithStockClient(options: {
  readonly cache: string;
  readonly endpoint: string;
  readonly name: string;
  readonly target: string;
  readonly paths: readonly string[];
}): Promise<string> {
  const { cache, endpoint, name, target, paths } = options;
  const environment = join(cache, "hub-client");
  const hf = join(environment, "bin", "hf");
  if (!existsSync(hf)) {
    say(`  installing ${hubClient} into ${environment} ...`);
    const made =
      (await run("python3", ["-m", "venv", environment])) &&
      (await run(join(environment, "bin", "pip"), ["install", "--quiet", "--disable-pip-version-check", hubClient]));
    if (!made) await rm(environment, { recursive: true, force: true });
  }
  if (existsSync(hf)) {
    say(`  $ HF_ENDPOINT=${endpoint} hf download ${name} FILES --local-dir ...`);
    const home = join(target, "..", "hf-home");
    // The user's token, offline mode and timeouts are meant for the Hub itself.
    const inherited = Object.entries(process.env).filter(([key]) => !key.startsWith("HF_"));
    const env = {
      ...Object.fromEntries(inherited),
      HF_ENDPOINT: endpoint,
      HF_HOME: home,
      HF_HUB_DISABLE_PROGRESS_BARS: "1",
      HF_HUB_DISABLE_TELEMETRY: "1",
      HF_HUB_DISABLE_UPDATE_CHECK: "1",
      NO_COLOR: "1",
    };
    if (!(await run(hf, ["download", name, ...paths, "--local-dir", target], env)))
      throw new Error(`hf download ${name} failed`);
    return `hf download (${hubClient})`;
  }
  say("  no Python: using the JavaScript client @huggingface/hub");
  const { downloadFile } = await import("@huggingface/hub");
  for (const path of paths) {
    const file = await downloadFile({ repo: name, path, hubUrl: endpoint });
    if (file === null) throw new Error(`${endpoint} does not have ${path} of ${name}`);
    await mkdir(dirname(join(target, path)), { recursive: true });
    await writeFile(join(target, path), file.stream());
  }
  return "downloadFile (@huggingface/hub)";
}

async function run(command: string, args: readonly string[], env = process.env): Promise<boolean> {
  const child = spawn(command, args, { stdio: ["ignore", "ignore", "inherit"], env });
  return new Promise((done) => {
    child.once("error", () => done(false));
    child.once("exit", (code) => done(code === 0));
  });
}
