import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { GiB } from "../../base/units.ts";
import { writeModel } from "../processes/cluster.ts";
import { installForRelease } from "../release-check.ts";
import { type EngineNode, until, withEngineNode } from "./engine-node.ts";
import { findPythonEngines } from "./install.ts";
import { adapter } from "./lora-adapter.ts";
import { checkpoint, isSameAnswer, logProbability, smallServer, withTraffic } from "./reloads.ts";

const python = await installForRelease(findPythonEngines);
const layers = 2;

test("a reloaded vLLM answers as a fresh one does, through a failed reload, twenty quick versions and a worker's restart", {
  skip: "missing" in python && python.missing,
  timeout: 900_000,
}, async (t) => {
  if ("bin" in python)
    await withEngineNode(python.bin, async (node) => t.diagnostic(await switchVersions(node, python.model)), 2 * GiB);
});

/** Returns what `run` has logged. */
async function switchVersions({ cluster, client, start }: EngineNode, model: string): Promise<string> {
  const at = (name: string): string => join(cluster.directory, name);
  for (const step of [0, 1, 2]) {
    await writeModel(at(`chat${step}`), checkpoint(model, 40 * step, layers));
    await writeModel(at(`sql${step}`), adapter(step, layers));
  }
  const publish = async (name: string, step: number, ...flags: string[]): Promise<void> => {
    const { code, stderr } = await cluster.run("publish", at(`${name}${step}`), `acme/${name}`, ...flags);
    assert.equal(code, 0, stderr);
  };
  await client.policies.set("all", { match: ["/models/acme/*"], to: "all", alias: "prod", freeAfterMs: 0 });
  await publish("chat", 0, "--wait");
  await publish("sql", 0, "--wait");
  const variables = `VLLM_SERVER_DEV_MODE=1 TORCH_COMPILE_DISABLE=1 FAIL_RELOAD=${at("fail")} PYTHONPATH=$PYTHONPATH:${import.meta.dirname} PYTHONDONTWRITEBYTECODE=1`;
  const options =
    "--enable-lora --max-lora-rank 8 --lora-modules sql=acme/sql@prod --middleware failing_reload.FailingReload";
  const engine = await start(`${variables} headpond run --reload acme/chat@prod -- ${smallServer} ${options}`);
  const ask = (name?: string): Promise<number> => logProbability(engine.url, 131, name);
  const expect = async (wanted: number, name?: string): Promise<void> => {
    const answer = await ask(name);
    assert.ok(isSameAnswer(answer, wanted), `${answer} is not ${wanted}\n${engine.process.log}`);
  };
  const startTime = async () =>
    /^process_start_time_seconds .+/m.exec(await (await fetch(`${engine.url}/metrics`)).text())?.[0];

  const [zero, firstStart] = [await ask(), await startTime()];
  await publish("chat", 1, "--wait");
  const [one, oldAdapter] = [await ask(), await ask("sql")];
  const swap = await withTraffic(
    () => ask("sql"),
    20,
    () => publish("sql", 1, "--wait"),
  );
  const newAdapter = await ask("sql");
  assert.ok(!isSameAnswer(zero, one) && !isSameAnswer(oldAdapter, newAdapter));
  assert.ok(swap.answers.every((each) => isSameAnswer(each, oldAdapter) || isSameAnswer(each, newAdapter)));
  assert.deepEqual(swap.failures, []);
  await publish("chat", 2, "--wait");
  const two = await ask();
  assert.equal(await startTime(), firstStart);

  writeFileSync(at("fail"), "");
  await publish("chat", 1, "--wait");
  await expect(one);
  await expect(newAdapter, "sql");
  const secondStart = await startTime();
  assert.notEqual(secondStart, firstStart);

  const { answers, failures } = await withTraffic(ask, 200, async () => {
    for (let i = 1; i < 20; i++) await client.publish(at(`chat${1 + (i % 2)}`), "acme/chat");
    await publish("chat", 0, "--wait");
    await expect(zero);
    await cluster.restartWorker(0, "SIGKILL");
    await publish("chat", 1, "--wait");
    await expect(one);
    assert.equal((await cluster.run("rollback", "acme/chat@prod", "--wait")).code, 0);
    await expect(zero);
  });
  assert.deepEqual(failures, []);
  assert.deepEqual(
    answers.filter((answer) => ![zero, one, two].some((each) => isSameAnswer(each, answer))),
    [],
  );
  assert.equal(await startTime(), secondStart);
  await until(
    "one version is leased",
    async () => (await client.leases.list({ path: "/models/acme/chat" })).length === 1,
  );
  await writeModel(at("chat3"), checkpoint(model, 0, layers, 40));
  await publish("chat", 3);
  await until("new tied embeddings restart it", () => /restarting .* tied embedding/.test(engine.process.log));
  return engine.process.log.match(/^headpond: .*/gm)?.join("\n") ?? "";
}
