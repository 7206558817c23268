/** Permissions as an operator meets them: turned on in a running cluster, given, limited, taken back, turned off. */

import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import type { RecordedEntry } from "../../base/auth/audit.ts";
import type { AccessState } from "../../client/connect.ts";
import { type CliResult, writeModel } from "../../testing/processes/cluster.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePortBlock, type ServerProcess, startRole } from "../../testing/processes/role-process.ts";
import { type SentRequest, sendSigned } from "../../testing/signed-s3-requests.ts";

const { runCli } = reusedCli();

let directory: string;
let portBase: number;
let up: ServerProcess;

const start = async (): Promise<void> => {
  const mount = `/models=file://${join(directory, "models")}`;
  const flags = ["--dir", join(directory, "data"), "--port-base", String(portBase), "--mount", mount];
  up = (await startRole("up", ["up", ...flags])).process;
};

before(async () => {
  directory = await mkdtemp(join(tmpdir(), "headpond-access-"));
  portBase = await freePortBlock(40);
  await writeModel(join(directory, "models"), { "acme/a.bin": "of acme", "secret/b.bin": "secret" });
  await writeFile(join(directory, "new"), "new");
  await start();
});
after(async () => {
  await up.stop("SIGKILL");
  await rm(directory, { recursive: true, force: true });
});

/** With the token that `login` or `access on` has kept, unless another is given. */
function run(words: string, token?: string): Promise<CliResult> {
  const environment = token === undefined ? {} : { HEADPOND_TOKEN: token };
  return runCli([...words.split(" "), "--masters", `127.0.0.1:${portBase}`], directory, undefined, environment);
}

async function ok(words: string, token?: string): Promise<string> {
  const { code, stdout, stderr } = await run(words, token);
  assert.equal(code, 0, `${words}: ${stderr}`);
  return stdout;
}

async function refused(words: string, token?: string): Promise<string> {
  const { code, stdout, stderr } = await run(words, token);
  assert.equal(code, 6, `${words}: ${stdout}${stderr}`);
  return stderr;
}

test("permissions are turned on while the cluster runs, and apply to commands and bytes", {
  timeout: 120_000,
}, async () => {
  const masters = ["--masters", `127.0.0.1:${portBase}`];
  // Also to who has no place to keep it: nobody else could change anything any more.
  const homeless = await runCli(["access", "on", ...masters], directory, undefined, { XDG_CONFIG_HOME: "/dev/null" });
  const admin = homeless.stdout.trim();
  assert.match(admin, /^hp_/, homeless.stderr);
  assert.equal((await runCli(["login", ...masters], directory, Buffer.from(admin))).code, 0);

  const ann = (await ok("tokens add ann")).trim();
  assert.match(await refused("fs ls /", ann), /ann may not read \/.*headpond access grant/);
  await ok("access grant ann read /models/acme");
  assert.doesNotMatch(await ok("fs ls /models", ann), /secret/);
  assert.equal(await ok("fs cat /models/acme/a.bin", ann), "of acme");
  await ok("load /models/acme --to all");

  // By a key for S3 clients, and by what `login` keeps for commands.
  await ok("secrets rotate");
  const key = JSON.parse(await ok("tokens add ann --s3 --json")) as SentRequest;
  const [mine, hidden] = await Promise.all(
    ["/models/acme/a.bin", "/models/secret/b.bin"].map((target) =>
      sendSigned(`http://127.0.0.1:${portBase + 12}`, "GET", target, key),
    ),
  );
  assert.deepEqual([String(mine?.body), hidden?.status], ["of acme", 403]);
  await ok(`tokens rm ${key.accessKeyId}`);
  const home = { XDG_CONFIG_HOME: join(directory, "ann") };
  const asAnn = async (words: string, input?: string): Promise<CliResult> => {
    const masters = ["--masters", `127.0.0.1:${portBase}`];
    return runCli(
      [...words.split(" "), ...masters],
      directory,
      input === undefined ? undefined : Buffer.from(input),
      home,
    );
  };
  assert.equal((await asAnn("login", "hp_ann_guess\n")).code, 6);
  assert.match((await asAnn("login", `${ann}\n`)).stdout, /logged in as ann\n *read \/models\/acme/);
  assert.equal((await asAnn("fs cat /models/acme/a.bin")).stdout, "of acme");
  assert.equal((await asAnn("logout")).code, 0);
  assert.equal((await asAnn("fs cat /models/acme/a.bin")).code, 6);

  const { credentials } = JSON.parse(
    await ok("tokens ls --json").then((text) => `{"credentials":${text}}`),
  ) as AccessState;
  assert.deepEqual(credentials.map(({ name }) => name).sort(), ["admin", "ann"]);

  await up.stop("SIGTERM");
  await start();
  await ok("fs cat /models/acme/a.bin", ann);
  await ok(`tokens rm ${ann}`);
  await refused("fs ls /models", ann);
  // What masters were asked, and what a gateway of the worker was.
  const audited = JSON.parse(await ok("audit --refused --json")) as RecordedEntry[];
  assert.ok(
    audited.some(({ caller, target }) => caller === "ann" && target === "/"),
    JSON.stringify(audited),
  );
  const { status } = await fetch(`http://127.0.0.1:${portBase + 14}/models/secret/b.bin`);
  assert.equal(status, 401);
  await up.stop("SIGTERM");
  await start();
  const asked = JSON.parse(
    await ok(`audit secret --json --dir ${join(directory, "data/worker-1/audit")}`),
  ) as RecordedEntry[];
  assert.deepEqual(asked.map(({ caller, door, outcome }) => `${caller} ${door} ${outcome}`).sort(), [
    "ann s3 denied",
    "anonymous files unauthenticated",
  ]);
  const lost = `tokens rm ${admin}`;
  assert.notEqual((await run(lost)).code, 0, "the last administrator stays");
  const found = (
    await ok(`access recover --name rescue --dir ${join(directory, "data", "master")}`, "hp_nobody_x")
  ).trim();
  await ok(lost, found);
  await ok("access off", found);
  await ok("fs ls /models", "hp_nobody_x");
  const again = await run("access on --name again");
  assert.match(again.stderr, /tokens and keys and \d+ grants already existed/);
});
