/**
 * Runs docs/operations/deploy.md as written, inside `runInNamespaces`. Arguments: an empty directory, and the installed
 * package. A block whose first line names a file and machines is written there. `h1#` runs a line as root and `h1$` as a
 * person, and `TOKEN` is the token that was printed last. Prints one line for each outcome that it has checked.
 */

import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Machine, person } from "../processes/machines.ts";
import { polling } from "../until.ts";
import { safetensorsFile } from "../weights.ts";

type Status = {
  readonly masters: readonly { readonly voter?: boolean }[];
  readonly workers: readonly { readonly id: string; readonly state: string }[];
};

const [directory = "", installed = ""] = process.argv.slice(2);
const page = readFileSync(new URL("../../../docs/operations/deploy.md", import.meta.url), "utf8");
const until = polling({ timeoutMs: 60_000, intervalMs: 200 });
const masters = ["h1", "h2", "h3"];
const groups: Readonly<Record<string, readonly string[]>> = { masters, all: [...masters, "gpu-17"] };
const machines = await Machine.create(groups["all"] ?? [], directory, installed);
const on = (name: string): Machine => machines.find((each) => each.name === name) ?? assert.fail(`no machine ${name}`);
const weights = safetensorsFile({ layer: randomBytes(1 << 20) });
/** The lines of the person's shell. */
const session: string[] = [];
const invitations: Promise<string>[] = [];
let token = "";

async function follow(text: string): Promise<void> {
  for (const [, language, block = ""] of text.matchAll(/^```(\w+)\n([\s\S]*?)^```/gm)) {
    if (language === "console") {
      for (const line of block.trim().split("\n")) await type(line);
      continue;
    }
    const [, path = "", names = ""] = /^# (\/\S+) on (.+)/.exec(block) ?? assert.fail(`not run: ${block}`);
    for (const name of names.split(/, | and /)) on(name).write(path, block);
  }
}

async function type(line: string): Promise<void> {
  const [, where = "", prompt, typed = ""] = /^(\S+)([#$]) (.+)$/.exec(line) ?? assert.fail(`not run: ${line}`);
  const command = typed.replace("=TOKEN", `=${token}`);
  if (prompt === "$") {
    // `systemctl` returns before a service is ready.
    if (session.length === 0) await untilWhole();
    session.push(command);
    await on(where).shell(session.join("\n"), person).done;
  } else if (command.startsWith("headpond certs invite")) {
    // One invitation at a time has the port.
    await Promise.all(invitations);
    const { output, done } = on(where).shell(command);
    invitations.push(done);
    const printed = until("the invitation prints its token", () => /--join (\S+)\n/.exec(output())?.[1]);
    token = await Promise.race([printed, done]);
  } else await Promise.all((groups[where] ?? [where]).map((name) => asRoot(on(name), command)));
}

async function asRoot(machine: Machine, line: string): Promise<void> {
  for (const command of line.split(" && ")) {
    if (command.startsWith("systemctl ")) await machine.systemctl(command);
    else token = /^hp_\S+/m.exec(await machine.shell(command).done)?.[0] ?? token;
  }
}

async function untilWhole(): Promise<void> {
  await until("three masters vote, and the worker is live", async () => {
    const output = await on("h1").shell("headpond cluster status --json 2>/dev/null").done;
    const status = JSON.parse(output) as Status;
    const workers = status.workers.map(({ id, state }) => `${id} ${state}`).join();
    return status.masters.filter(({ voter }) => voter).length === 3 && workers === "gpu-17 live";
  });
}

/** Has the person repeat her commands, with and without her token. */
async function check(outcome: string): Promise<void> {
  await untilWhole();
  assert.match(await on("gpu-17").shell(session.join("\n"), person).done, new RegExp(hash("sha256", weights)));
  const withoutToken = on("gpu-17").shell(session.join("\nunset HEADPOND_TOKEN\n"), person).done;
  await assert.rejects(withoutToken, /\((unauthenticated|denied)\)/);
  await assert.rejects(on("gpu-17").shell("ls /mnt/nvme0/headpond/files", "nobody").done, /Permission denied/);
  console.log(outcome);
}

try {
  const model = join(directory, "shared/models/acme/tiny");
  mkdirSync(model, { recursive: true });
  writeFileSync(join(model, "model.safetensors"), weights);
  writeFileSync(join(model, "config.json"), '{"model_type":"llama"}');
  const [setUp = "", restore = ""] = page.split(/^## (?:Replace or restore the masters|Remove a worker)$/m);
  await follow(setUp);
  await check("set up");
  await asRoot(on("gpu-17"), "systemctl stop headpond-worker && rm -r /mnt/nvme0/* && systemctl start headpond-worker");
  await check("cache disk erased");
  await follow(restore);
  await check("restored");
  process.exit(0);
} catch (error) {
  console.error(machines.map(({ log }) => log.slice(-4000)).join("\n"), error);
  process.exit(1);
}
