/**
 * Runs the examples of the quickstart page, from the installed package on the newest Node.
 * Each `$` line of a page's console blocks runs in order, in one shell, and must exit with 0.
 * The example model is random bytes, so a script stands in for vLLM and reads it as vLLM
 * does: with the Hub client, from a directory, or with the Run:ai streamer. testing/engines/ runs real engines.
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { access, mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { pythonClient } from "../testing/processes/hf-clients.ts";
import { installedPackage } from "../testing/processes/installed-package.ts";
import { freePortBlock } from "../testing/processes/role-process.ts";
import { findS3Clients } from "../testing/processes/s3-clients.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const client = await pythonClient("hf-2.10.0", ["huggingface_hub==2.10.0"]);
const hub = "bin" in client ? client.bin : undefined;
const installed = await installedPackage();
const { streamer } = await findS3Clients();

const vllm = (python: string): string => `#!/bin/bash
set -e
[ "$1" = serve ]
case "$2" in
  s3://*) PYTHONPATH=${join(root, "src/testing/processes/torch-stand-in")} ${python} - "$2" > served <<'END'
import os, sys
from runai_model_streamer import FileChunks, FileStreamer, list_safetensors
[file] = list_safetensors(sys.argv[1] + "/")
with FileStreamer() as streamer:
    streamer.stream_files([FileChunks.contiguous(0, file, 0, [20_000_000])])
    for chunk in streamer.get_chunks():
        os.write(1, chunk[-1].numpy().tobytes())
END
    ;;
  /*) cat "$2/model.safetensors" > served ;;
  *) cat "$(hf download --quiet "$2")/model.safetensors" > served ;;
esac
cmp served models/acme/tiny/model.safetensors
echo "served $2"
`;

test("the quickstart page's commands work, and serve the model in each way", { timeout: 180_000 }, async (t) => {
  const output = await runExamples("docs/quickstart.md", t);
  const ways = 1 + Number(hub !== undefined) + Number("bin" in streamer);
  assert.equal(output.match(/^served /gm)?.length, ways, output);
});

/** Runs a page's commands, which must load a model and copy it out. Returns their output. */
async function runExamples(page: string, t: TestContext): Promise<string> {
  const markdown = await readFile(join(root, page), "utf8");
  const commands = [...markdown.matchAll(/```console\n([\s\S]*?)```/g)]
    .flatMap((block) => (block[1] ?? "").split("\n"))
    .filter((line) => line.startsWith("$ "))
    .map((line) => line.slice(2));
  assert.ok(commands.length > 10, "there are examples");

  const directory = await mkdtemp(join(tmpdir(), "headpond-readme-"));
  // The documented ports (70xx) may be in use, so move them to a free range.
  const portBase = await freePortBlock(40);
  const here = (command: string): string =>
    command
      .replace("bin/headpond up", `bin/headpond up --port-base ${portBase}`)
      .replace(/127\.0\.0\.1:70(\d\d)/g, (_, digits: string) => `127.0.0.1:${portBase + Number(digits) - 70}`);
  const lines = [
    "set -e",
    `export PATH=${dirname(process.execPath)}:$PATH`,
    `export HEADPOND_MASTERS=127.0.0.1:${portBase}`,
  ];
  const wanted = (command: string): boolean =>
    (hub !== undefined || !/hf download|from-hub|HF_ENDPOINT/.test(command)) &&
    ("bin" in streamer || !command.startsWith("vllm serve s3:"));
  for (const command of commands.map(here)) {
    if (!wanted(command)) {
      t.diagnostic(`skipped, its client is not here: ${command}`);
      continue;
    }
    lines.push(`echo '== ${command.replaceAll("'", "")}'`);
    if (command.endsWith("&")) lines.push(`${command.slice(0, -1)} > up.log 2>&1 & up=$!`, waitUntilReady);
    else lines.push(command);
  }
  lines.push("kill -INT $up", "wait $up");
  try {
    await symlink(join(installed.directory, "bin"), join(directory, "bin"));
    const python = "bin" in streamer ? join(streamer.bin, "python") : "false";
    await writeFile(join(directory, "vllm"), vllm(python), { mode: 0o755 });
    const child = spawn("bash", ["-c", lines.join("\n")], {
      cwd: directory,
      env: {
        ...process.env,
        NO_COLOR: "1",
        HF_HOME: join(directory, "hf-home"),
        PATH: [directory, ...(hub === undefined ? [] : [hub]), process.env["PATH"]].join(":"),
      },
      stdio: ["ignore", "pipe", "pipe"],
      detached: true,
    });
    let output = "";
    child.stdout.on("data", (chunk: Buffer) => (output += chunk.toString()));
    child.stderr.on("data", (chunk: Buffer) => (output += chunk.toString()));
    const code = await new Promise<number | null>((done) => child.once("close", done));
    if (code !== 0) {
      try {
        process.kill(-(child.pid as number), "SIGKILL");
      } catch {
        // Everything that it started has ended already.
      }
    }
    const log = await readFile(join(directory, "up.log"), "utf8").catch(() => "");
    assert.equal(code, 0, `${output}\n${log}`);
    assert.match(output, /origin \/ unique bytes\s+1\.00/);
    assert.match(output, /READY/);
    await access(join(directory, "copy.safetensors"));
    return output;
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

/** Waits for the ready line of the process that the page starts in the background. */
const waitUntilReady = `for i in $(seq 300); do grep -q '^ready' up.log && break; sleep 0.1; done; grep -q '^ready' up.log`;
