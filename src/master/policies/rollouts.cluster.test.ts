/** Unattended rollouts: what trainers and copy tools leave in a store must not reach an alias, or block one. */

import assert from "node:assert/strict";
import { afterEach, describe, it } from "node:test";
import type { Policy } from "../../base/models/policies.ts";
import { rolloutLimits } from "../../base/models/rollouts.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { checkRollouts } from "../../base/status/rollouts.ts";
import { masterService } from "../../rpc/master-service.ts";
import { addHook, type MadeUpWorld, signingSecret, startHooked } from "../../testing/fixtures/hooks.ts";
import { eventually, FakeWorker, type TestMaster } from "../../testing/fixtures/master.ts";
import { gguf, safetensors } from "../../testing/fixtures/weight-files.ts";

const { methods } = masterService;
type Files = Readonly<Record<string, Uint8Array | string>>;

const sound = safetensors([1000]);
const model: Files = { "config.json": "{}", "tokenizer.json": "{}", "model.safetensors": sound };

for (const mount of ["/models", "/m"]) {
  describe(`a rollout below ${mount}`, () => {
    const chat = `${mount}/acme/chat`;
    let test: TestMaster;
    let world: MadeUpWorld;
    let worker: FakeWorker;
    afterEach(async () => {
      await worker.close();
      await test.close();
    });

    const begin = async (policy?: Partial<Policy>): Promise<void> => {
      const replication = { intervalMs: 5, healAfterMs: 20, retryAfterMs: 200 };
      const limits = { jobs: { tickMs: 5 }, replication, publishing: { quietMs: 10, retryMs: 20 }, settleMaxMs: 50 };
      ({ test, world } = await startHooked({ limits }));
      await test.client.call(methods.mount, { path: mount, uri: "memory://test", options: { sync: "20ms" } });
      worker = await FakeWorker.attach(test, { id: "w1" });
      if (policy !== undefined) await govern(policy);
    };
    const govern = (policy: Partial<Policy>) =>
      test.client.call(methods.setPolicy, { name: "chat", match: [chat], to: "all", alias: "prod", ...policy });
    const put = (directory: string, files: Files = model): void => {
      for (const [name, content] of Object.entries(files)) {
        test.memory.put(["acme/chat", directory, name].filter((part) => part !== "").join("/"), Buffer.from(content));
      }
    };
    const sync = async (): Promise<void> => {
      for await (const _step of test.client.openStream(methods.sync, { path: mount, recursive: true }));
    };
    const aliases = async () => (await test.client.call(methods.aliases, {})).aliases;
    const prod = async () => (await aliases()).find(({ path }) => path === `${chat}@prod`);
    const history = async () => (await prod())?.history.map(({ to }) => to.path.slice(chat.length + 1));
    const publish = async (name: string, files: Files = model): Promise<void> => {
      put(name, files);
      await reaches(name);
    };
    const reaches = (name: string) =>
      eventually(`prod is ${name}`, async () => (await prod())?.target.path === `${chat}/${name}`);
    const versions = async () => (await test.client.call(methods.versions, {})).versions;
    /** The reason must be the same in `models versions` and `policy ls`. */
    const blocked = (name: string, pattern: RegExp) =>
      eventually(`${name} is blocked: ${pattern}`, async () => {
        const path = name === "" ? chat : `${chat}/${name}`;
        const { reason = "", blocks } = (await versions()).findLast((version) => version.path === path) ?? {};
        const [policy] = (await test.client.call(methods.policies, {})).policies;
        return pattern.test(reason) && blocks === "prod" && policy?.problems.includes(`${path}: ${reason}`);
      });
    /** The gauge is of the leader's last pass, whereas a request evaluates the model at once. */
    const counted = (cause: string) =>
      eventually(`one version is blocked by ${cause}`, async () =>
        (await (await fetch(`${test.http}/metrics`)).text()).includes(`rollouts_blocked{cause="${cause}"} 1\n`),
      );
    const cached = (): string[] =>
      [...new Set([...worker.held.values()].map(({ file }) => file.path.split("/")[4] ?? ""))].sort();
    const setAlias = (name: string, alias = "prod") =>
      test.client.call(methods.setAlias, { path: `${chat}@${alias}`, target: `${chat}/${name}` });
    const rollBack = async (): Promise<void> => {
      const target = versionBefore((await prod()) ?? assert.fail("no alias"))?.path ?? assert.fail("no history");
      await test.client.call(methods.setAlias, { path: `${chat}@prod`, target });
    };
    const failOver = async (): Promise<void> => {
      await test.restart();
      await worker.reattach();
    };

    it("ignores stray files and directories, also across a failover", async () => {
      await begin({});
      await publish("checkpoint-900");
      put("", { latest: "x", "latest_checkpointed_iteration.txt": "9", "args.json": "{}", "training_args.bin": "x" });
      for (const name of ["tmp-checkpoint-1000", "final", ".ipynb_checkpoints", "checkpoint-2000.tmp"]) put(name);
      put("runs/1", { "events.out.tfevents.1": "x" });
      await blocked("final", /final is not a version name/);
      await publish("checkpoint-1000");
      put("", model);
      await blocked("model.safetensors", /not in a version directory/);
      await failOver();
      await publish("checkpoint-1100");
      assert.deepEqual(await history(), ["checkpoint-900", "checkpoint-1000", "checkpoint-1100"]);
      assert.deepEqual(
        [(await aliases()).length, cached()],
        [1, ["checkpoint-1000", "checkpoint-1100", "checkpoint-900"]],
      );
      const { models } = await test.client.call(methods.models, { path: chat });
      assert.deepEqual(models.find(({ path }) => path.endsWith("1100"))?.aliases, ["prod"]);
    });

    for (const count of [1, 30]) {
      it(`names a new run that ${count} older checkpoints outrank, until the alias is set`, async () => {
        await begin({});
        const old = Array.from({ length: count }, (_, i) => `checkpoint-${700 + i}`);
        const write = (name: string, file: string, content: Uint8Array, hours: number) =>
          test.memory.put(`acme/chat/${name}/${file}`, Buffer.from(content), { modifiedMs: hours * 3_600_000 });
        const findings = async () => {
          await sync();
          return checkRollouts(await test.client.call(methods.rollouts, { isUnsettled: true }));
        };
        for (const name of ["checkpoint-600", ...old]) write(name, "model.safetensors", sound, 1);
        await reaches(old.at(-1) ?? "");
        write("checkpoint-600", "README.md", Buffer.from("notes"), 3);
        await eventually("housekeeping is no new run", async () => (await findings()).length === 0);
        write("checkpoint-100", "model.safetensors", safetensors([2000]), 2);
        await eventually("it is named", async () => (await findings()).length > 0);
        await failOver();
        await eventually("it is still named", async () => (await findings()).length > 0);
        const { code, state, message } = (await findings())[0] ?? assert.fail();
        assert.deepEqual([code, state], ["version-ignored", "warning"]);
        assert.match(message, /^checkpoint-100 was written after checkpoint-7\d\d, but is not rolled out/);
        assert.match(await (await fetch(`${test.http}/rollouts`)).text(), /checkpoint-100 was written after/);
        await setAlias("checkpoint-100");
        assert.deepEqual(
          (await findings()).filter((each) => each.code === code),
          [],
        );
      });
    }

    it("does not take a trainer's first temporary directory for the model", async () => {
      await begin({});
      put("tmp-checkpoint-1");
      await eventually("it is seen", async () => (await versions())[0]?.state === "waiting");
      await publish("checkpoint-1");
      assert.deepEqual([await history(), (await aliases()).length], [["checkpoint-1"], 1]);
    });

    it("says when the weights of a version have not arrived, and keeps the alias when its version changes", async () => {
      await begin({});
      for (const name of ["v1", "v2"]) await publish(name);
      put("v2", { "README.md": "notes", "optimizer.pt": "", "logs/train.log": "x" });
      put("v3", { "config.json": "{}", "tokenizer.json": "{}" });
      await blocked("v3", /^it has no weights$/);
      put("v3", { "model.safetensors.part": "x" });
      await blocked("v3", /^model.safetensors is still being copied/);
      await publish("v3");
      assert.deepEqual(await history(), ["v1", "v2", "v3"]);
    });

    it("checks the target of a rollback as it checks a new version", async () => {
      await begin({ marker: "done" });
      const marked = { ...model, done: "x" };
      for (const name of ["v1", "v2"]) await publish(name, marked);
      const rollBackTo = (check: boolean) =>
        test.client.call(methods.setAlias, { path: `${chat}@prod`, target: `${chat}/v1`, check });
      const damages: readonly (readonly [() => void, RegExp])[] = [
        [() => put("v1", { "model.safetensors": sound.subarray(0, 300) }), /model.safetensors is truncated.*--force/],
        [() => test.memory.remove("acme/chat/v1/tokenizer.json"), /has lost tokenizer.json/],
        [() => test.memory.remove("acme/chat/v1/done"), /done is not there/],
      ];
      for (const [damage, message] of damages) {
        damage();
        await assert.rejects(rollBackTo(true), { code: "corrupt", message });
        put("v1", marked);
      }
      assert.deepEqual(await history(), ["v1", "v2"]);
      assert.equal((await rollBackTo(true)).target.path, `${chat}/v1`);
      await setAlias("v2");
      put("v1", { "model.safetensors": sound.subarray(0, 300) });
      assert.equal((await rollBackTo(false)).target.path, `${chat}/v1`);
    });

    const status = async () => (await test.client.call(methods.rollouts, {})).rollouts[0];
    const fails = (pattern: RegExp) =>
      eventually(`the rollout fails: ${pattern}`, async () => {
        const { state, reason = "" } = (await status()) ?? {};
        return state === "failed" && pattern.test(reason);
      });
    const loseCache = async (): Promise<void> => {
      const before = await history();
      await worker.close();
      await eventually("the worker is gone", async () =>
        (await versions()).every(({ readyOn }) => readyOn.length === 0),
      );
      // It may yet return with its cache.
      assert.deepEqual([(await status())?.next, await history()], [undefined, before]);
      worker = await FakeWorker.attach(test, { id: "w1" });
    };

    it("stays on a damaged version while it is cached, then leaves it loudly, and returns after its repair", async () => {
      await begin({});
      for (const name of ["v1", "v2"]) await publish(name);
      put("v2", { "model.safetensors": sound.subarray(0, 300) });
      await fails(/model.safetensors is truncated.*served from the caches/);
      await test.memory.remove("acme/chat/v2/model.safetensors");
      for (let line = 0; line < 10; line++) {
        put("v2", { "train.log": `${line}` });
        await sync();
        await test.client.call(methods.revision, { path: `${chat}/v2`, revision: "main" });
      }
      put("v2", { "model.safetensors": sound.subarray(0, 300) });
      await fails(/model.safetensors is truncated.*served from the caches/);
      const { file } = await test.client.call(methods.open, { path: `${chat}@prod/model.safetensors` });
      assert.deepEqual([file.sizeBytes, await history()], [sound.length, ["v1", "v2"]]);
      await loseCache();
      await fails(/model.safetensors is truncated.*gone back to v1/);
      await blocked("v2", /is truncated/);
      await publish("v2");
      assert.equal((await status())?.defect, undefined);
    });

    it("rolls back to the cached contents of a damaged version, which no longer starts by its own name", async () => {
      await begin({ keep: 2 });
      for (const name of ["v1", "v2"]) await publish(name);
      put("v1", { "model.safetensors": sound.subarray(0, 300) });
      await sync();
      await test.client.call(methods.setAlias, {
        path: `${chat}@prod`,
        target: `${chat}/v1`,
        rollback: true,
        check: true,
      });
      await fails(/model.safetensors is truncated/);
      const { file } = await test.client.call(methods.open, { path: `${chat}@prod/model.safetensors` });
      assert.deepEqual([file.path, file.sizeBytes], [`${chat}/v1/model.safetensors`, sound.length]);
      await eventually("v1 is refused", () =>
        test.client.call(methods.revision, { path: chat, revision: "v1" }).then(
          () => false,
          (error: unknown) => /is truncated/.test(String(error)),
        ),
      );
    });

    it("stays when its marker is deleted, and fails after its version is, until an operator agrees", async () => {
      await begin({ marker: "_SUCCESS" });
      for (const name of ["v1", "v2"]) await publish(name, { ...model, _SUCCESS: "" });
      await test.memory.remove("acme/chat/v2/_SUCCESS");
      await sync();
      assert.equal((await versions()).find(({ path }) => path === `${chat}/v2`)?.state, "ready");
      for (const name of Object.keys(model)) await test.memory.remove(`acme/chat/v2/${name}`);
      await fails(/v2 is no longer in the store.*gone back to v1/);
      await setAlias("v1");
      assert.equal((await status())?.state, "complete");
    });

    it("waits for every component of a diffusers pipeline", async () => {
      await begin({});
      const index = JSON.stringify({ unet: ["diffusers", "UNet"], vae: ["diffusers", "VAE"], checker: [null, null] });
      const unet = { "model_index.json": index, "unet/config.json": "{}", "unet/a.safetensors": sound };
      put("v1", unet);
      await blocked("v1", /^vae\/, which model_index.json names, is missing/);
      put("v1", { "vae/config.json": "{}", "vae/a.safetensors": sound.subarray(0, 500) });
      await blocked("v1", /^vae\/a.safetensors is truncated/);
      await publish("v1", { "vae/a.safetensors": sound });
    });

    if (mount !== "/models") return;

    it("keeps numbered directories as one model while an alias serves them together", async () => {
      await begin();
      for (const name of ["llama-2", "llama-3"]) put(name);
      await test.client.call(methods.setAlias, { path: `${chat}@prod`, target: chat });
      await govern({});
      await eventually("both are cached", () => cached().length === 2);
      assert.deepEqual(
        (await versions()).map(({ path }) => path),
        [chat],
      );
    });

    it("neither loads nor publishes an incomplete version, and says what is wrong", async () => {
      await begin({});
      await publish("v1");
      const { "tokenizer.json": _, ...withoutTokenizer } = model;
      const broken: readonly (readonly [Files, RegExp])[] = [
        [{ ...model, "model.safetensors": sound.subarray(0, 300) }, /^model.safetensors is truncated: it has 300 of/],
        [{ ...model, "model.safetensors": new Uint8Array(1000) }, /begins with zeros/],
        [{ ...model, "q8.gguf": gguf([9]).subarray(0, -1) }, /^q8.gguf is truncated/],
        [{ ...model, "q8-00001-of-00002.gguf": gguf([9]) }, /1 of the 2 files/],
        [{ ...model, "config.json": '{"a":' }, /^config.json is truncated/],
        [{ ...model, "model.safetensors.index.json": '{"weight_map' }, /index.json is truncated/],
        [{ ...model, "model.safetensors.aria2": "x" }, /still being copied/],
        [{ ...model, "adapter_model.safetensors": sound }, /adapter_config.json/],
        [{ "config.json": "{}", "tokenizer.json": "{}", "optimizer.pt": "x" }, /no weights/],
        [withoutTokenizer, /^it lacks tokenizer.json, which v1 has/],
      ];
      for (const [i, [files, reason]] of broken.entries()) {
        put(`v${i + 2}`, files);
        await blocked(`v${i + 2}`, reason);
      }
      await failOver();
      await blocked("v11", /lacks tokenizer.json/);
      await eventually("v2 is checked again", async () => /truncated/.test((await versions())[1]?.reason ?? ""));
      await counted("incomplete");
      assert.deepEqual([await history(), cached()], [["v1"], ["v1"]]);
      await publish("v2", { "model.safetensors": sound });
      await publish("v11", { _SUCCESS: "" });
    });

    it("compares with a previous version that has been deleted", async () => {
      await begin({});
      await publish("v1");
      for (const name of Object.keys(model)) await test.memory.remove(`acme/chat/v1/${name}`);
      await eventually("v1 is gone", async () => (await versions()).length === 0);
      put("v2", { "config.json": "{}", "model.safetensors": sound });
      await blocked("v2", /lacks tokenizer.json, which the previous version has/);
    });

    it("checks a model that is replaced in place", async () => {
      await begin({});
      put("");
      const first = await eventually("prod is set", prod);
      put("", { "model.safetensors": safetensors([1000], 2).subarray(0, 300) });
      await blocked("", /is truncated/);
      assert.deepEqual((await prod())?.target, first.target);
      put("", { "model.safetensors": safetensors([1000], 2), "tmp-checkpoint-3/model.safetensors": "" });
      await eventually("prod moves", async () => (await prod())?.target.commit !== first.target.commit);
    });

    it("reports an ambiguous order, and follows the scheme that an operator chooses", async () => {
      await begin({});
      await publish("v7");
      put("2026-12-22");
      await blocked("2026-12-22", /do not say whether 2026-12-22 is newer than v7/);
      await publish("8");
      // The master's time pauses while this process is stalled, so it can lag behind the store's.
      const modifiedMs = (await prod())?.history[0]?.timeMs ?? assert.fail();
      for (const [name, content] of Object.entries(model))
        test.memory.put(`acme/chat/V08/${name}`, Buffer.from(content), { modifiedMs });
      await blocked("V08", /do not say whether V08 is newer than 8/);
      await setAlias("2026-12-22");
      await publish("2026-12-23");
      assert.deepEqual(await history(), ["v7", "8", "2026-12-22", "2026-12-23"]);
      assert.deepEqual((await test.client.call(methods.policies, {})).policies[0]?.problems, []);
    });

    it("uses the only worker of a region, and says when no worker matches", async () => {
      await begin({ to: "cloud=azure" });
      put("v1");
      await blocked("v1", /^no running worker matches --to cloud=azure$/);
      await govern({ to: "region:2" });
      await reaches("v1");
    });

    for (const keep of [1, 2]) {
      it(`with keep ${keep}, frees rejected versions and not those that a rollback needs`, async () => {
        await begin({ keep, freeAfterMs: 0 });
        await publish("v1");
        await setAlias("v1", "canary");
        for (const name of ["v2", "v3"]) await publish(name);
        await setAlias("v3", "canary");
        await rollBack();
        await blocked("v3", /set the alias by hand/);
        await publish("v4");
        await rollBack();
        await publish("v5");
        await eventually("v4 is freed", () => !cached().includes("v4"));
        // The rollbacks of canary and prod return to v1 and v2.
        assert.deepEqual(cached(), ["v1", "v2", "v3", "v5"]);
        assert.equal((await versions())[1]?.state, keep === 1 ? "replaced" : "kept");
      });
    }

    it("does not return to a rejected version when a later rejected one is deleted", async () => {
      await begin({});
      for (const name of ["v1", "v2", "v3"]) await publish(name);
      await rollBack();
      await rollBack();
      for (const name of Object.keys(model)) await test.memory.remove(`acme/chat/v3/${name}`);
      await blocked("v2", /set the alias by hand/);
      await publish("v4");
      assert.deepEqual(await history(), ["v1", "v2", "v3", "v2", "v1", "v4"]);
    });

    it("returns to the operator's choice, not to a rejected version, when later ones are damaged or deleted", async () => {
      await begin({});
      for (const name of ["v1", "v2"]) await publish(name);
      await rollBack();
      await publish("v3");
      put("v3", { "model.safetensors": sound.subarray(0, 300) });
      await fails(/is truncated/);
      await loseCache();
      await reaches("v1");
      await blocked("v2", /^(?!policy ).* set the alias by hand/);
      for (const name of ["v3", "v4"]) await publish(name);
      await failOver();
      for (const name of Object.keys(model)) await test.memory.remove(`acme/chat/v4/${name}`);
      await reaches("v3");
      for (const name of Object.keys(model)) await test.memory.remove(`acme/chat/v3/${name}`);
      await reaches("v1");
      assert.deepEqual(await history(), ["v1", "v2", "v1", "v3", "v1", "v3", "v4", "v3", "v1"]);
    });

    it("reports that the version of a rollback was deleted, and does not undo the rollback", async () => {
      await begin({});
      for (const name of ["v1", "v2"]) await publish(name);
      await rollBack();
      for (const name of Object.keys(model)) await test.memory.remove(`acme/chat/v1/${name}`);
      await blocked("v2", /v1 was chosen by hand, and is no longer in the store/);
      await counted("alias");
      assert.deepEqual(await history(), ["v1", "v2", "v1"]);
      put("v1");
      await blocked("v2", /set the alias by hand/);
      await setAlias("v2");
      for (const name of Object.keys(model)) await test.memory.remove(`acme/chat/v2/${name}`);
      await reaches("v1");
    });

    const prunable = async () =>
      (await test.client.call(methods.planPrune, { path: chat, keep: 1 })).versions.flatMap(({ path, neededBy }) =>
        neededBy === undefined ? path.slice(chat.length + 1) : [],
      );
    const returnTo = (name: string, path: string) =>
      test.client.call(methods.setAlias, { path, target: `${chat}/${name}`, rollback: true });

    it("lets prune delete a rejected version once the alias has passed it", async () => {
      await begin({});
      for (const name of ["v1", "v2"]) await publish(name);
      await rollBack();
      await publish("v3");
      assert.deepEqual(await prunable(), ["v2"]);
    });

    it("keeps prune from the target of a rollback that skips what another alias has rejected", async () => {
      await begin({});
      for (const name of ["v1", "v2", "v3", "v4"]) await publish(name);
      await setAlias("v3", "beta");
      await returnTo("v1", `${chat}@beta`);
      assert.ok(!(await prunable()).includes("v2"));
    });

    it("does not tell workers that a version is rejected when an alias of another model has left it", async () => {
      await begin({});
      for (const name of ["v1", "v2"]) await publish(name);
      const path = `${mount}/acme/app@prod`;
      await test.client.call(methods.setAlias, { path, target: `${chat}/v2` });
      await returnTo("v1", path);
      assert.equal((await test.client.call(methods.aliases, {})).rejected, undefined);
    });

    it("keeps main from all of more rejected versions than an alias remembers", async () => {
      await begin();
      const names = Array.from({ length: rolloutLimits.rejectedMax + 2 }, (_, i) => `v${i + 1}`);
      for (const name of names) put(name, { "model.safetensors": sound });
      await sync();
      for (const [i, name] of names.entries()) {
        await setAlias(name);
        if (i % 20 === 1) await returnTo("v1", `${chat}@prod`);
      }
      await test.client.call(methods.setAttributes, { path: chat, set: { "revision.main": `v${names.length}` } });
      const [main] = (await test.client.call(methods.rollouts, { path: `${chat}@main` })).rollouts;
      assert.equal(main?.serving?.path, `${chat}/v1`);
    });

    for (const order of ["after each upload", "step by step"]) {
      it(`holds more rollbacks of main than it remembers, made ${order} without a policy`, async () => {
        await begin();
        const count = rolloutLimits.rejectedMax + 3;
        for (let i = 1; i <= count; i++) put(`v${i}`, { "model.safetensors": sound });
        await sync();
        const path = `${chat}@main`;
        const main = async () => (await test.client.call(methods.rollouts, { path })).rollouts[0]?.serving?.path;
        for (let i = 2; i <= count; i++) {
          const [uploaded, to] = order === "step by step" ? [count, count + 1 - i] : [i, 1];
          await test.client.call(methods.setAttributes, { path: chat, set: { "revision.main": `v${uploaded}` } });
          await returnTo(`v${to}`, path);
        }
        assert.equal(await main(), `${chat}/v1`);
        await setAlias("v2", "main");
        assert.equal(await main(), `${chat}/v2`);
      });
    }

    it("takes main from a rejected commit that another alias still serves", async () => {
      await begin({ keep: 3 });
      const overwrite = async (size: number) => {
        const before = (await prod())?.target.commit;
        put("", { "model.safetensors": safetensors([size]) });
        await eventually("prod moves", async () => (await prod())?.target.commit !== before);
        return (await setAlias("", "beta")).target.commit ?? "";
      };
      const commit = await overwrite(100);
      for (const [i, alias] of ["beta", "prod"].entries()) {
        await overwrite(200 + i);
        await test.client.call(methods.setAlias, { path: `${chat}@${alias}`, target: chat, commit, rollback: true });
      }
      assert.equal((await test.client.call(methods.revision, { path: chat, revision: "main" })).commit, commit);
    });

    it("sends model.ready once, whatever made the model READY", async () => {
      await begin();
      for (const name of ["v1", "v2", "v3", "v4"]) put(name);
      await sync();
      const load = (name: string) => test.client.call(methods.load, { path: `${chat}/${name}`, to: "all" });
      const sent = (): string[] => world.sent.map(({ text }) => /chat\/(v\d)/.exec(text)?.[1] ?? text);
      const arrives = (count: number) => eventually(`${count} messages`, () => sent().length >= count);
      const { job } = await load("v1");
      await eventually(
        "v1 is loaded",
        async () => (await test.client.call(methods.job, { id: job.id })).state === "succeeded",
      );
      await addHook(test, "alerts", {
        direction: "out",
        url: "https://example.org/",
        secret: signingSecret,
        on: ["ready"],
      });
      await load("v2");
      await arrives(1);
      await test.client.call(methods.replicas, { path: `${chat}/v3`, min: 1, max: 1 });
      await arrives(2);
      for (const name of Object.keys(model)) {
        await worker.have((await test.client.call(methods.open, { path: `${chat}/v4/${name}` })).file);
      }
      await arrives(3);
      await govern({});
      await reaches("v4");
      await worker.drop([...worker.held.values()].flatMap(({ file }) => (file.path.includes("/v2/") ? file.id : [])));
      await eventually("v2 is forgotten", () => test.namespace.documents.setting(`ready/${chat}/v2`) === undefined);
      await load("v2");
      await arrives(4);
      await eventually("all are journaled", () => test.namespace.documents.settings("ready/", 9).length === 4);
      await eventually("all are delivered", () => test.namespace.documents.settings("hook-mail/", 9).length === 0);
      await failOver();
      await worker.restart();
      await publish("v5");
      put("v0");
      await load("v0");
      await arrives(6);
      assert.deepEqual(sent(), ["v2", "v3", "v4", "v2", "v5", "v0"]);
      assert.equal(test.master.notices.newest.filter(({ kind }) => kind === "ready").length, 2);
    });
  });
}
