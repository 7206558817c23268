/** `run --reload` with real processes and the chart's security, as a user without `admin`. The engine is a stand-in. */

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { waitForRollout } from "../../../client/models/rollout.ts";
import { NodeClock } from "../../../io/node-clock.ts";
import { type Engine, withEngineNode } from "../../../testing/engines/engine-node.ts";
import { withTraffic } from "../../../testing/engines/reloads.ts";
import { safetensors } from "../../../testing/fixtures/weight-files.ts";
import { writeModel } from "../../../testing/processes/cluster.ts";
import { polling } from "../../../testing/until.ts";
import { safetensorsFile } from "../../../testing/weights.ts";

const until = polling({ timeoutMs: 90_000, intervalMs: 20 });
const standIn = join(import.meta.dirname, "../../../testing/engines/vllm_stand_in.py");

/** Undefined while it is down. */
function pidOf({ url }: Engine): Promise<string | undefined> {
  return fetch(`${url}/health`)
    .then((response) => response.text())
    .catch(() => undefined);
}

test("an engine under --reload follows its aliases", { timeout: 400_000 }, (t) =>
  withEngineNode("/nonexistent", async ({ cluster, client, start }) => {
    const at = (name: string): string => join(cluster.directory, name);
    writeFileSync(at("bin/vllm"), `#!/bin/sh\nexec python3 -S '${standIn}' "$@"\n`, { mode: 0o755 });
    const headpond = async (...words: string[]): Promise<string> => {
      const { code, stdout, stderr } = await cluster.run(...words);
      assert.equal(code, 0, stdout + stderr);
      return stdout;
    };
    /** As `publish --wait` does, without a process. */
    const rollOut = async (name: string): Promise<void> => {
      const version = await client.publish(at(name), `acme/${name}`);
      const rollout = await waitForRollout(client, version, {
        clock: new NodeClock(),
        signal: t.signal,
        onWaiting: () => {},
      });
      assert.equal(rollout.state, "done", JSON.stringify(rollout));
    };
    const write = (value: number, kind = "a", sizes = [64]) =>
      writeModel(at("chat"), {
        "config.json": JSON.stringify({ kind }),
        "model.safetensors": safetensors(sizes, value),
      });
    const publish = async (...version: Parameters<typeof write>): Promise<void> => {
      await write(...version);
      await rollOut("chat");
    };
    const publishAdapter = async (value: number, modules: string[]): Promise<void> => {
      const config = JSON.stringify({ target_modules: modules });
      await writeModel(at("sql"), {
        "adapter_config.json": config,
        "adapter_model.safetensors": safetensors([8], value),
      });
      await rollOut("sql");
    };
    const run = (flags: string, options = ""): Promise<Engine> =>
      start(
        `VLLM_SERVER_DEV_MODE=1 headpond run --reload --no-artifacts ${flags} acme/chat@prod -- vllm serve acme/chat ${options}`,
      );
    const leased = async (): Promise<number> => (await client.leases.list({ path: "/models/acme/chat" })).length;
    const policy = { match: ["/models/acme/*"], to: "all", alias: "prod", freeAfterMs: 0, autoAbort: true };
    await client.policies.set("all", policy);
    await Promise.all([publish(1, "a", [64, 64]), publishAdapter(101, ["q", "v"])]);
    const engine = await run("--drain-timeout 3s", "--api-key secret --lora-modules sql=acme/sql@prod");
    const ask = (): Promise<string> => engine.complete("acme/chat");
    const expect = async (answer: string): Promise<void> => assert.equal(await ask(), answer, engine.process.log);

    await t.test("a missing tensor and a failed reload each restart it, with the reason", async () => {
      await publish(2);
      await expect("a/2");
      await publish(66);
      await expect("a/66");
      assert.match(engine.process.log, /on acme\/chat v2 .*: the tensor \S+ is missing/);
      assert.match(engine.process.log, /on acme\/chat v3 .*: the reload failed: .*500.*out of memory/);
    });

    await t.test("twenty quick versions, a rollback and restarts of the cluster fail no request", async () => {
      const pid = await pidOf(engine);
      const askTwice = async () => (await Promise.all([ask(), ask()])).join();
      const { answers, failures } = await withTraffic(askTwice, 5, async () => {
        for (let value = 4; value < 23; value++) {
          await write(value);
          await client.publish(at("chat"), "acme/chat");
        }
        await publish(23);
        await expect("a/23");
        await Promise.all([cluster.restartWorker(0, "SIGKILL"), cluster.restartMaster("SIGKILL")]);
        await publish(24);
        await expect("a/24");
        await headpond("rollback", "acme/chat@prod", "--wait");
        await expect("a/23");
      });
      assert.deepEqual([failures, answers.filter((answer) => !/^a\/\d+,a\/\d+$/.test(answer))], [[], []]);
      assert.equal(await pidOf(engine), pid);
      await until("one version is leased", async () => (await leased()) === 1);
      assert.match(await headpond("rollout", "status", "acme/chat@prod"), /Engine\/\S+:\d+ serves v23/);
    });

    await t.test("its mirror still serves the small files of the version that it started on", async () => {
      const mirror = (await (await fetch(`${engine.url}/mirror`)).json()) as string;
      assert.deepEqual(await (await fetch(`${mirror}/acme/chat/resolve/main/config.json`)).json(), { kind: "a" });
    });

    await t.test("an engine leaves the rollout when its shutdown begins", async () => {
      const leaving = await run("", "--shutdown-timeout 600");
      const isListed = async () =>
        (await headpond("rollout", "status", "acme/chat@prod")).includes(`:${new URL(leaving.url).port} `);
      await until("it is listed", isListed);
      leaving.process.child.kill("SIGTERM");
      await until("it has left", async () => !(await isListed()));
      assert.notEqual(await pidOf(leaving), undefined);
      await leaving.process.stop("SIGKILL");
    });

    await t.test("an adapter is replaced without a restart, even behind an endless request", async () => {
      const pid = await pidOf(engine);
      const endless = engine.complete("sql", 100_000);
      await until("it runs", () => engine.process.log.includes("a long request"));
      await publishAdapter(102, ["v", "q"]);
      assert.deepEqual([await endless, await engine.complete("sql"), await pidOf(engine)], ["cut", "a/23+102", pid]);
    });

    await t.test("a refused adapter and NaN weights fail their rollouts, and no request", async () => {
      const pid = await pidOf(engine);
      const { answers, failures } = await withTraffic(
        () => engine.complete("sql"),
        5,
        async () => {
          await assert.rejects(publishAdapter(66, ["q"]));
          await writeModel(at("chat"), {
            "model.safetensors": Buffer.from(safetensorsFile({ w: Buffer.alloc(64, 255) })),
          });
          await assert.rejects(rollOut("chat"));
        },
      );
      assert.deepEqual([failures, [...new Set(answers)], await pidOf(engine)], [[], ["a/23+102"], pid]);
      assert.match(engine.process.log, /acme\/sql v3 .*has failed.*rank is too high[^]*acme\/chat v25 .*are NaN/);
    });

    await t.test("a version whose score is not finite fails, and the engine restarts on the previous one", async () => {
      await assert.rejects(publish(68));
      await until("it is back", async () => (await ask().catch(() => "")) !== "");
      await expect("a/23");
      assert.match(engine.process.log, /v26 .*not finite[^]*restarting the engine on acme\/chat v23/);
    });

    await t.test(
      "after another program's pause, the first answer is from the version published meanwhile",
      async () => {
        const call = (route: string) =>
          fetch(engine.url + route, { method: "POST", headers: { authorization: "Bearer secret" } });
        await call("/pause");
        await publishAdapter(103, ["q"]);
        const early = engine.complete("sql");
        await call("/resume");
        assert.deepEqual(await Promise.all([early, engine.complete("sql")]), ["a/23+103", "a/23+103"]);
      },
    );

    await t.test("the development routes need the API key", async () => {
      const statusWith = async (key: string) =>
        (await fetch(`${engine.url}/is_paused`, { headers: { authorization: `Bearer ${key}` } })).status;
      assert.deepEqual([await statusWith("other"), await statusWith("secret")], [401, 200]);
      assert.equal((await fetch(`${engine.url}/headpond/close`, { method: "POST" })).status, 404);
    });

    const other = await run("");
    await t.test("a version that crashes takes down one of two engines, and is rejected", async () => {
      const pids = await Promise.all([engine, other].map(pidOf));
      await write(25, "crashing");
      const { code, stderr } = await cluster.run("publish", at("chat"), "acme/chat", "--wait");
      assert.notEqual(code, 0, stderr);
      for (const each of [engine, other])
        await until("it is back", async () => (await each.complete("acme/chat").catch(() => "")) === "a/23");
      const now = await Promise.all([engine, other].map(pidOf));
      assert.equal(now.filter((pid) => pids.includes(pid)).length, 1);
    });

    await t.test("a signal during a reload ends the engine, even SIGKILL", async () => {
      await write(67);
      await client.publish(at("chat"), "acme/chat");
      const loading = async () => (await headpond("rollout", "status", "acme/chat@prod")).match(/ loads v28/g)?.length;
      await until("both reloads hang", async () => (await loading()) === 2);
      await Promise.all([engine.process.stop(), other.process.stop("SIGKILL")]);
      assert.deepEqual([engine.process.child.exitCode, await pidOf(engine), await loading()], [143, undefined, 1]);
      await until("the other has ended", async () => (await pidOf(other)) === undefined);
      assert.deepEqual(await client.leases.list({ path: "/models/acme/sql" }), []);
    });

    await t.test("an engine that reloads wrongly is restarted before it gives a wrong answer", async () => {
      await write(1, "packed");
      await client.publish(at("chat"), "acme/experts");
      await until(
        "its alias exists",
        async () => (await client.resolveModel("acme/experts@prod").catch(() => undefined))?.commit !== undefined,
      );
      const packed = await start(
        "VLLM_SERVER_DEV_MODE=1 headpond run --reload --no-artifacts acme/experts@prod -- vllm serve acme/experts",
      );
      await write(2, "packed");
      await client.publish(at("chat"), "acme/experts");
      await until("it serves the next version", async () => {
        const answer = await packed.complete("acme/experts").catch(() => "packed/1");
        assert.match(answer, /^packed\/[12]$/);
        return answer === "packed/2";
      });
      assert.match(packed.process.log, /restarting .*reloading the same weights changed/);
    });

    await client.policies.set("all", { ...policy, autoAbort: false });
    const publishVision = async (value: number): Promise<void> => {
      await writeModel(at("vision"), {
        "config.json": '{"kind":"vision"}',
        "model.safetensors": safetensors([64, 64], value),
      });
      await rollOut("vision");
    };
    await Promise.all([publishVision(1), publishAdapter(66, ["k"])]);
    const joined = await start(
      "VLLM_SERVER_DEV_MODE=1 headpond run --reload --no-artifacts acme/vision@prod -- vllm serve acme/vision --api-key secret --lora-modules sql=acme/sql@prod",
    );
    await t.test("an engine joins without an adapter that it refuses, and takes the correction", async () => {
      assert.equal(await joined.complete("acme/vision"), "vision/1");
      await assert.rejects(joined.complete("sql"), /no such model/);
      await publishAdapter(104, ["k"]);
      assert.equal(await joined.complete("sql"), "vision/1+104");
    });

    await t.test("an engine whose reload skips a tensor is restarted, even if its score is right", async () => {
      await publishVision(2);
      assert.equal(await joined.complete("sql"), "vision/2+104");
    });

    await t.test("an engine that starts on NaN answers 503, also on /health, until a sound version", async () => {
      await assert.rejects(publishVision(68));
      assert.equal((await fetch(`${joined.url}/health`)).status, 503);
      await assert.rejects(joined.complete("acme/vision"), /defective.*503/);
      await publishVision(3);
      assert.equal(await joined.complete("sql"), "vision/3+104");
    });
  }),
);
