/** Hub models through the commands of a real process: revisions as files, the user's token, aliases and settings. */

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../../client/connect.ts";
import { safetensors } from "../../testing/fixtures/weight-files.ts";
import { startFakeHub } from "../../testing/hub/fake-hub.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePortBlock, type ServerProcess, startRole } from "../../testing/processes/role-process.ts";
import { polling } from "../../testing/until.ts";

const { runCli } = reusedCli();

const until = polling({ timeoutMs: 90_000, intervalMs: 50 });

test("Hub models by name", { timeout: 300_000 }, async (context) => {
  const hub = await startFakeHub();
  const directory = await mkdtemp(join(tmpdir(), "headpond-hub-"));
  const port = await freePortBlock(40);
  const masters = `127.0.0.1:${port}`;
  const client = connect({ masters });
  let server: ServerProcess | undefined;
  context.after(async () => {
    await client.close();
    await server?.stop("SIGKILL");
    await hub.close();
    await rm(directory, { recursive: true, force: true });
  });
  const up = async (...settings: string[]): Promise<void> => {
    await server?.stop("SIGTERM");
    const set = ["--set", "worker.files=ready", `hub.endpoint=${hub.endpoint}`, ...settings];
    server = (await startRole("up", ["up", "--dir", join(directory, "data"), "--port-base", `${port}`, ...set]))
      .process;
  };
  const cli = (words: string, token = "") =>
    runCli([...words.split(" "), "--masters", masters], directory, undefined, { HF_TOKEN: token, HF_HOME: directory });
  const ok = async (words: string, token?: string): Promise<string> => {
    const { code, stdout, stderr } = await cli(words, token);
    assert.equal(code, 0, stderr);
    return stdout.trim();
  };
  const files = join(directory, "data/worker-1/files");
  const textOf = (name: string) =>
    existsSync(join(files, name)) ? readFileSync(join(files, name), "utf8") : undefined;
  const refs = ".hub/models--acme--m/refs";
  const old = hub.addCommit("acme/m", { "model.onnx": "old" });
  const proposed = hub.addCommit("acme/m", { "model.onnx": "proposed" }, { branch: "refs/pr/1" });
  hub.addCommit("acme/m", { "model.onnx": "main" });
  hub.addTag("acme/m", "v1.0", old);
  await up();

  await context.test("a tag has a path and a ref in the offline cache", async () => {
    assert.equal(readFileSync(join(await ok("load acme/m@v1.0 --path"), "model.onnx"), "utf8"), "old");
    await until(() => textOf(`${refs}/v1.0`) === old && textOf("acme/m@v1.0/model.onnx") === "old");
  });

  await context.test("the name follows main to a commit that was loaded ahead", async () => {
    for (const name of ["acme/m", "acme/m@refs/pr/1"])
      await (await client.load((await client.resolveModel(name)).path)).done();
    await until(() => textOf("acme/m/model.onnx") === "main" && textOf(`${refs}/refs/pr/1`) === proposed);
    hub.setBranch("acme/m", "main", proposed);
    for await (const _ of client.sync("/hub/models--acme--m/refs/main"));
    await until(() => textOf("acme/m/model.onnx") === "proposed" && textOf(`${refs}/main`) === proposed);
  });

  await context.test("aliases and policies take Hub names", async () => {
    await ok("alias set acme/m@prod v1.0");
    await until(() => textOf("acme/m@prod/model.onnx") === "old");
    await ok(`alias set hf://acme/m@prod hf://acme/m@${proposed}`);
    assert.match(await ok("rollback acme/m@prod"), new RegExp(`leads to .*@${old.slice(0, 7)}`));
    assert.match(await ok("policy set p --match acme/m --json"), /"\/hub\/models--acme--m"/);
  });

  await context.test("load --path prints no commit that a rollback has rejected during its load", async () => {
    const push = (seed: number) => hub.addCommit("acme/r", { "model.safetensors": safetensors([2 ** 20], seed) });
    push(1);
    await client.mount("/models/team/r", "hf://acme/r", { options: { endpoint: hub.endpoint, sync: "always" } });
    await ok("alias set team/r@prod /models/team/r");
    push(2);
    await ok("alias set team/r@prod /models/team/r");
    await client.planLoad("/models/team/r@prod");
    const resume = hub.hold({ server: "cdn" });
    const jobCount = (await client.jobs()).length;
    const loading = cli("load team/r@prod --path");
    await until(async () => (await client.jobs()).length > jobCount);
    const [alias] = (await client.aliases.list()).filter(({ path }) => path === "/models/team/r@prod");
    const commit = alias?.history.at(-1)?.from?.commit ?? "";
    await client.aliases.set("/models/team/r@prod", "/models/team/r", { commit, rollback: true, check: false });
    resume();
    const { stdout, stderr } = await loading;
    assert.match(stdout + stderr, /was rejected by a rollback during its load/);
  });

  await context.test("a gated model loads with the user's token, which is written nowhere", async () => {
    hub.addCommit("acme/gated", { "model.onnx": "gated" });
    hub.setTraits("acme/gated", { gated: "manual" });
    assert.match((await cli("load acme/gated --path")).stderr, /is gated.*HF_TOKEN.*hub\.tokenFile/);
    assert.equal(
      readFileSync(join(await ok("load acme/gated --path", hub.tokens.good), "model.onnx"), "utf8"),
      "gated",
    );
    await server?.stop("SIGTERM");
    assert.ok(!server?.log.includes(hub.tokens.good));
    for (const entry of readdirSync(directory, { recursive: true, withFileTypes: true })) {
      if (entry.isFile())
        assert.ok(!readFileSync(join(entry.parentPath, entry.name)).includes(hub.tokens.good), entry.name);
    }
  });

  await context.test("a token file takes effect when it is set later, and ends when it is removed", async () => {
    const tokenOfMount = async () => (await client.mounts()).find(({ path }) => path === "/hub")?.options["token"];
    await writeFile(join(directory, "cluster-token"), hub.tokens.good);
    await up(`hub.tokenFile=${directory}/cluster-token`);
    await until(async () => (await tokenOfMount()) !== undefined);
    assert.equal((await client.resolveModel("acme/gated")).source, "hub");
    // A restarted worker shows a model again when it has verified it.
    await until(async () => textOf(`${refs}/refs/pr/1`) === proposed);
    await up();
    await until(async () => (await tokenOfMount()) === undefined);
    await assert.rejects(client.resolveModel("acme/gated"), { code: "unauthenticated" });
  });
});
