/** `headpond publish` against one real cluster: names, rollouts, and uploads that fail or race. */

import assert from "node:assert/strict";
import {
  appendFileSync,
  chmodSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { noEngines } from "../../base/models/engine-counts.ts";
import { manifestName } from "../../base/models/model-files.ts";
import type { Path } from "../../base/path.ts";
import { connect, HeadpondError, type PublishPlan, type PublishProgress } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { runCli as runCliAlone } from "../../testing/processes/cluster.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePortBlock, startRole } from "../../testing/processes/role-process.ts";

const { runCli } = reusedCli();

test("publish", { timeout: 300_000 }, async (context) => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-publish-"));
  const store = join(directory, "store");
  mkdirSync(store);
  const port = await freePortBlock(40);
  const masters = `127.0.0.1:${port}`;
  const options = ["--dir", join(directory, "data"), "--port-base", `${port}`, "--hub", "off"];
  const server = await startRole("up", ["up", ...options, "--mount", `/models=file://${store}`]);
  const client = connect({ masters });
  context.after(async () => {
    await client.close();
    await server.process.stop("SIGKILL");
    await rm(directory, { recursive: true, force: true });
  });
  const local = (name: string, files: Record<string, string>): string => {
    for (const [file, text] of Object.entries(files)) {
      mkdirSync(dirname(join(directory, name, file)), { recursive: true });
      writeFileSync(join(directory, name, file), text);
    }
    return name;
  };
  const model = (text: string) => ({ "config.json": "{}", "model.onnx": text });
  const publish = async (...words: string[]) => {
    const result = await runCli(["publish", ...words, "--json", "--masters", masters], directory);
    return { ...result, json: JSON.parse(result.stdout) };
  };
  const saved = (text: string): string => join(directory, local(`saved-${text}`, model(text)));
  await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod" });

  await context.test("--wait returns when the alias points to the next version", async () => {
    const first = local("out 1", { ...model("one"), ".git/config": "token", "sub/notes.txt": "" });
    assert.equal((await publish(first, "acme/chat")).json.version, "v1");
    assert.deepEqual(readdirSync(join(store, "acme/chat/v1")).sort(), [
      manifestName,
      "config.json",
      "model.onnx",
      "sub",
    ]);
    const { code, json } = await publish(local("out2", model("two")), "acme/chat/", "--wait");
    const [alias] = await client.aliases.list({ path: "/models/acme/chat" });
    assert.deepEqual([code, json.rollout.aliases, json.rollout.readyOn.length], [0, ["prod"], 1]);
    assert.deepEqual([alias?.target.path, alias?.target.commit], ["/models/acme/chat/v2", json.commit]);
  });

  await context.test("--wait names the pod that holds up the rollout", async () => {
    const path = "/models/acme/served" as Path;
    await client.policies.set("served", { match: [path], to: "all", alias: "prod" });
    await publish(saved("good"), "acme/served", "--wait");
    const row = {
      workload: "Deployment/ml/chat",
      model: path,
      alias: "prod",
      wantedPods: 2,
      readyPods: 0,
      otherPods: 2,
    };
    const problem = { pod: "ml/chat-1", message: "no such volume" };
    await client.reportWorkloads({ rows: [{ ...row, state: "failed", failure: "cannot-follow", problem }] });
    const words = ["publish", saved("next"), "acme/served", "--wait", "--masters", masters];
    const { code, stderr } = await runCli(words, directory);
    await client.reportWorkloads({ rows: [] });
    assert.equal(code, 5);
    assert.match(stderr, /^waiting: .*0 of 2 pods ready on the served version: pod ml\/chat-1: no such volume/m);
    assert.match(stderr, /has not been rolled out: .*pod ml\/chat-1: no such volume/);
  });

  await context.test("--wait names a crash loop before its verdict", async () => {
    const path = "/models/acme/looping" as Path;
    await client.policies.set("looping", { match: [path], to: "all", alias: "prod" });
    await publish(saved("sound"), "acme/looping", "--wait");
    const row = {
      workload: "Deployment/ml/chat",
      model: path,
      alias: "prod",
      wantedPods: 1,
      readyPods: 0,
      otherPods: 0,
    };
    await client.reportWorkloads({ rows: [{ ...row, state: "progressing" }] });
    const next = saved("crashing");
    const { commit } = (await publish(next, "acme/looping@v2")).json;
    const problem = { pod: "ml/chat-1", message: "container vllm exited with code 1 (Error), restart count 1" };
    const engines = { ...noEngines, starting: 1 };
    await client.reportWorkloads({
      rows: [{ ...row, commit, state: "progressing", engines, problem, hasCrashed: true }],
    });
    while ((await client.rollouts.list({ path }))[0]?.serving?.commit !== commit)
      await sleep(50, undefined, { signal: context.signal });
    const words = ["publish", next, "acme/looping@v2", "--wait", "--timeout", "2s", "--masters", masters];
    const { stderr } = await runCli(words, directory);
    await client.reportWorkloads({ rows: [] });
    assert.match(
      stderr,
      /^waiting: .* whose engines have crashed: .*pod ml\/chat-1: container vllm exited with code 1/m,
    );
  });

  await context.test("free says that it has not asked the store for a path that it does not know", async () => {
    local("store/unread", { "a.bin": "a" });
    const { code, stderr } = await runCli(["free", "/models/unread/a.bin", "--masters", masters], directory);
    assert.equal(code, 3);
    assert.match(stderr, /nothing is cached there/);
  });

  await context.test("--wait says why a version is not rolled out", async () => {
    const shard = local("shard", { "config.json": "{}", "model-00001-of-00002.onnx": "half" });
    const results = [
      await publish(shard, "acme/chat", "--wait", "--force"),
      await publish("out2", "acme/chat@v1.5", "--wait"),
      await publish("out2", "acme/other", "--wait"),
      await publish(local("settings", { "config.json": "{}" }), "acme/settings", "--wait"),
    ];
    assert.deepEqual(
      results.map(({ code, json }): unknown[] => [code, json.version, json.isMain, json.rollout.cause]),
      [
        [5, "v3", true, "incomplete"],
        [5, "v1.5", false, "older"],
        [5, "v1", true, "no-policy"],
        [5, "v1", true, "incomplete"],
      ],
    );
    assert.match(results[0]?.stderr ?? "", /1 of the 2 files/);
    assert.match(results[3]?.stderr ?? "", /it has no weights/);
  });

  await context.test("without a policy, versions are listed with main, and the SDK loads them by name", async () => {
    for (const text of ["first", "second"]) await publish(saved(text), "acme/plain");
    assert.equal((await client.planLoad("acme/plain@v1")).path, "/models/acme/plain/v1");
    await assert.rejects(client.load("acme/plain@v9"), { code: "not-found" });
    const { state, path } = await (await client.load("acme/plain", { base: "acme/plain@v1" })).done();
    assert.deepEqual([state, path], ["succeeded", "/models/acme/plain/v2"]);
    for (const word of ["acme/plain", "/models/acme/plain"]) {
      const { stdout } = await runCli(["models", "versions", word, "--masters", masters], directory);
      assert.match(stdout, /^acme\/plain\/v1 .* unmanaged +- .*\nacme\/plain\/v2 .* unmanaged +@main /m);
    }
  });

  await context.test("models outside /models can be run, also if their names are the same", async () => {
    const folders = ["a/my model", "b/deep/my model"];
    for (const folder of folders) local(`elsewhere/${folder}`, model(folder));
    await client.mount("/data", `file://${directory}/elsewhere`);
    const engine = 'echo "$0 $(cat "$HF_HUB_CACHE"/models--_local--my-model/snapshots/*/model.onnx)"';
    for (const folder of folders) {
      const path = `/data/${folder}`;
      const words = [
        "run",
        path,
        "--masters",
        masters,
        "--no-artifacts",
        "--dir",
        "engines",
        "--",
        "sh",
        "-c",
        engine,
        path,
      ];
      const { stdout, stderr } = await runCliAlone(words, directory);
      assert.equal(stdout, `_local/my-model ${folder}\n`, stderr);
    }
  });

  await context.test("an invalid new version is refused before any upload", async () => {
    symlinkSync("gone", join(directory, local("broken", model("x")), "tokenizer.json"));
    await client.write("/models/acme/flat/model.onnx", Buffer.from("flat"));
    const before = readdirSync(store, { recursive: true });
    const index = JSON.stringify({ weight_map: { a: "b.safetensors" } });
    const refusals: [string[], RegExp][] = [
      [["out2", "acme/chat@v1"], /never changes/],
      [["out2", "acme/chat@prod"], /not a version name/],
      [["out2", "chat"], /write org\/name/],
      [
        [local("cache", { "refs/main": "ab", "snapshots/ab/model.onnx": "x" }), "acme/chat"],
        /publish .*snapshots\/ab,/,
      ],
      [["shard", "acme/chat"], /1 of the 2 files/],
      [[local("index", { ...model("x"), "model.safetensors.index.json": index }), "acme/chat"], /b.safetensors, which/],
      [[local("cut", { ...model("x"), "config.json": '{"a' }), "acme/chat"], /config.json is truncated.*--force/],
      [["out2", "acme/flat"], /weights of its own/],
      [["broken", "acme/chat"], /tokenizer.json is a link to nothing/],
      [[local("part", { "config.json": "{}", "model.onnx.incomplete": "" }), "acme/chat"], /unfinished/],
    ];
    for (const [words, message] of refusals) assert.match((await publish(...words)).json.message, message);
    const names = {
      "acme/chat@V01": /v1 exists/,
      "acme/chat:Q8_0": /cannot be a model's name/,
      "acme/Chat": /acme\/chat differs .* in letter case/,
      "ACME/new": /acme differs/,
    };
    for (const [name, message] of Object.entries(names)) {
      await assert.rejects(client.publish(saved("x"), name), message);
    }
    assert.deepEqual(readdirSync(store, { recursive: true }), before);
  });

  await context.test("publishers at the same time get a version each, and main is the newest", async () => {
    const texts = ["a", "b", "c", "d"];
    const all = await Promise.all(texts.map((text) => client.publish(saved(text), "acme/race")));
    assert.deepEqual(all.map(({ version }) => version).sort(), ["v1", "v2", "v3", "v4"]);
    assert.deepEqual(
      all.map(({ version }) => readFileSync(join(store, "acme/race", version, "model.onnx"), "utf8")),
      texts,
    );
    assert.equal((await client.stat("/models/acme/race")).attributes["revision.main"], "v4");
  });

  await context.test("the name means the last published version, or the one before if that is removed", async () => {
    const meant = async (): Promise<string[]> => {
      const response = await fetch(`${server.ready.endpoints["hf"]}/acme/race/resolve/main/model.onnx`);
      await using acquired = await client.acquireModel("acme/race", { holder: "test" });
      return [await response.text(), readFileSync(join(acquired.directory, "model.onnx"), "utf8")];
    };
    for (const version of ["v4", "v3"]) {
      const text = readFileSync(join(store, "acme/race", version, "model.onnx"), "utf8");
      assert.deepEqual(await meant(), [text, text]);
      await client.remove(`/models/acme/race/${version}`, { recursive: true });
    }
  });

  await context.test("the name of a removed version is not given out again, and main does not go back", async () => {
    assert.equal((await client.publish(saved("old"), "acme/race@v1.5")).isMain, false);
    assert.equal((await client.publish(saved("new"), "acme/race")).version, "v5");
  });

  await context.test("a published commit is a revision, and main means one version to every request", async () => {
    const first = await client.publish(saved("first"), "acme/pinned");
    const second = await client.publish(saved("second"), "acme/pinned");
    const response = await fetch(`${server.ready.endpoints["hf"]}/acme/pinned/resolve/${first.commit}/model.onnx`);
    assert.equal(await response.text(), "first");
    assert.equal((await client.resolveModel(`acme/pinned@${second.commit}`)).path, second.path);
    assert.equal((await client.resolveModel("acme/pinned", { offline: true })).path, second.path);
    const alias = await client.aliases.set("/models/acme/pinned@old", first.model, {
      commit: first.commit.slice(0, 7),
    });
    assert.deepEqual(alias.target, { path: first.path, commit: first.commit });
  });

  await context.test("a version whose upload was cut off can be loaded, but no engine gets it", async () => {
    for (const name of ["publish.incomplete", "model.onnx"]) {
      await client.write(`/models/acme/pinned/v4/${name}`, Buffer.from("x"));
    }
    const message = /upload of acme\/pinned\/v4 .* was interrupted.*headpond publish/;
    assert.equal((await (await client.load("/models/acme/pinned/v4")).done()).state, "succeeded");
    for (const name of ["acme/pinned/v4", "acme/pinned@v4"]) {
      await assert.rejects(client.acquireModel(name, { holder: "test" }), { code: "not-found", message });
    }
  });

  await context.test("a directory with a colon in its name is not taken for a quantization", async () => {
    await client.write("/models/library/llama3:8b/model.gguf", Buffer.from("x"));
    const path = "/models/library/llama3:8b";
    assert.deepEqual(await client.resolveModel("library/llama3:8b"), { path, source: "cluster" });
    const flags = ["--masters", masters, "--dir", join(directory, "engines")];
    const engine = ["sh", "-c", 'echo "$0"; cat {model_dir}/*', "library/llama3:8b"];
    const { stdout, stderr } = await runCliAlone(["run", "library/llama3:8b", ...flags, "--", ...engine], directory);
    assert.equal(stdout, "library/llama3:8b\nx", stderr);
  });

  /** Stops when the two other files are stored, because `_SUCCESS` goes last. */
  const interrupt = async (source: string, name: string): Promise<void> => {
    const stop = new AbortController();
    const onProgress = ({ bytesDone, bytesTotal }: PublishProgress): void => {
      if (bytesDone === bytesTotal) stop.abort();
    };
    await assert.rejects(client.publish(source, name, { signal: stop.signal, onProgress }));
  };
  const marked = (name: string, text: string) => join(directory, local(name, { ...model(text), _SUCCESS: "ok" }));

  await context.test("a policy waits for an interrupted upload, which a copy of the directory resumes", async () => {
    await interrupt(marked("four", "four"), "acme/chat");
    const [waiting] = await client.policies.versions({ path: "/models/acme/chat/v4" });
    assert.match(waiting?.reason ?? "", /is still uploading it/);
    assert.equal((await client.stat("/models/acme/chat")).attributes["revision.main"], "v3");
    const resumed = await client.publish(marked("copy", "four"), "acme/chat");
    assert.deepEqual([resumed.version, resumed.action, resumed.uploadBytes, resumed.isMain], ["v4", "resume", 2, true]);
    for (const name of ["acme/chat", "acme/chat@v4"]) {
      const { json } = await publish("four", name);
      assert.deepEqual([json.action, json.commit], ["none", resumed.commit]);
    }
    for await (const _ of client.sync("/models/acme/chat", { recursive: true }));
    assert.equal((await client.stat(`${resumed.path}/model.onnx`)).digest?.value, digestHex("sha256", "four"));
    assert.equal((await publish("four", "acme/chat@v5")).json.action, "create");
  });

  await context.test("one changed byte between the samples makes another version", async () => {
    const weights = (letter: string): string => `${"w".repeat(5000)}${letter}${"w".repeat(100_000)}`;
    await interrupt(marked("byte-a", weights("a")), "acme/byte");
    const second = await client.publish(marked("byte-b", weights("b")), "acme/byte");
    assert.deepEqual([second.version, second.unfinished], ["v2", ["/models/acme/byte/v1"]]);
    assert.equal((await client.publish(marked("byte-c", weights("c")), "acme/byte")).version, "v3");
  });

  await context.test("a save during the upload fails it and leaves no version, also if the file was sent", async () => {
    for (const name of ["model.onnx", "tokenizer.json"]) {
      const onProgress = ({ bytesDone, bytesTotal }: PublishProgress): void => {
        if (bytesDone === bytesTotal) local("live", { [name]: "new" });
      };
      await assert.rejects(client.publish(marked("live", "old"), "acme/live", { onProgress }), {
        code: "version-mismatch",
      });
      assert.equal(existsSync(join(store, "acme/live/v1")), false);
    }
  });

  await context.test("a growing log neither fails an upload nor keeps it from resuming", async () => {
    const source = marked(local("logged", { "train.log": "1" }), "x");
    const onPlan = (): void => appendFileSync(join(source, "train.log"), "more");
    await interrupt(source, "acme/logged");
    onPlan();
    assert.equal((await client.publish(source, "acme/logged", { onPlan })).action, "resume");
    await client.publish(source, "acme/logged@v2", { onPlan });
    assert.equal(readFileSync(join(store, "acme/logged/v2/train.log"), "utf8"), "1moremore");
  });

  const headpond = (...words: string[]) => runCli([...words, "--masters", masters], directory);

  await context.test("a start after an interrupted first upload names the cause and the remedy", async () => {
    const source = marked("cut-first", "x");
    const message = /upload of acme\/first\/v1 .* was interrupted.*headpond publish/;
    await interrupt(source, "acme/first");
    await assert.rejects(client.acquireModel("acme/first", { holder: "test" }), { message });
    assert.match((await headpond("load", "--path", "acme/first/v1")).stderr, message);
    assert.match((await publish(source, "acme/first")).stderr, /^resuming acme\/first\/v1:/m);
    await (await client.acquireModel("acme/first", { holder: "test" })).release();

    local("store/acme/bare/v1", { "publish.incomplete": "" });
    await assert.rejects(
      client.acquireModel("acme/bare", { holder: "test", selection: { weights: "auto" } }),
      /was interrupted/,
    );
  });

  await context.test("a failed load points to publish only for a local directory", async () => {
    const { code, stderr } = await headpond("load", `./${local("unpublished", model("x"))}`);
    assert.equal(code, 3);
    assert.match(stderr, /headpond publish \.\/unpublished ORG\/NAME/);
    assert.doesNotMatch((await headpond("load", "./absent")).stderr, /headpond publish/);
  });

  await context.test("a chmod during the upload keeps the files that have arrived", async () => {
    const source = marked("mode", "x");
    const onProgress = ({ bytesDone, bytesTotal }: PublishProgress): void => {
      if (bytesDone === bytesTotal) chmodSync(join(source, "model.onnx"), 0o444);
    };
    await assert.rejects(client.publish(source, "acme/mode", { onProgress }), /publish again/);
    const { action, uploadBytes } = await client.publish(source, "acme/mode");
    assert.deepEqual([action, uploadBytes], ["resume", 0]);
  });

  await context.test("a claim that fails halfway is completed, also by another process", async () => {
    await using flaky = connect({ masters });
    const errors = [new HeadpondError("unavailable", "election"), new HeadpondError("cancelled", "killed")];
    flaky.setAttributes = () => Promise.reject(errors.shift());
    await assert.rejects(flaky.publish(saved("claim"), "acme/claim@v7"), /killed/);
    await assert.rejects(client.publish(saved("other"), "acme/claim@v7"), /upload of other files/);
    const source = saved("claim");
    const all = await Promise.all([1, 2, 3].map(() => client.publish(source, "acme/claim@v7")));
    assert.equal(new Set(all.map(({ commit }) => commit)).size, 1);
  });

  await context.test("an interrupted upload is named also after a later version is finished", async () => {
    assert.deepEqual((await client.planPublish(saved("x"), "acme/byte")).unfinished, ["/models/acme/byte/v1"]);
  });

  await context.test("files without weights do not replace a model that has some", async () => {
    const run = join(directory, local("early", { "README.md": "", "checkpoint-5/model.onnx": "x" }));
    const exclude = ["checkpoint-*"];
    await assert.rejects(client.publish(run, "acme/chat", { exclude }), /include no weights, unlike .*v5/);
    assert.equal((await client.planPublish(run, "acme/chat", { exclude, force: true })).files, 1);
    assert.equal((await client.planPublish(run, "acme/notes", { exclude })).files, 1);
  });

  await context.test("failed files are retried until the upload stalls", async () => {
    let failures = 0;
    const flaky = connect({ masters });
    flaky.write = async (path, body, given) => {
      if (path.endsWith(".onnx") && failures-- > 0) throw new HeadpondError("unavailable", "no worker");
      return client.write(path, body, given);
    };
    await using _ = flaky;
    failures = Infinity;
    await assert.rejects(
      flaky.publish(saved("flaky"), "acme/flaky", { stallTimeoutMs: 20 }),
      /no progress .* no worker/,
    );
    failures = 1;
    assert.equal((await flaky.publish(saved("flaky"), "acme/flaky")).version, "v1");
  });

  await context.test("credentials and broken links among logs are skipped, and --dry-run changes nothing", async () => {
    const run = local("run", { ...model("x"), ".env": "KEY=1", "optimizer.pt": "adam", "wandb/log": "", "a.txt": "" });
    symlinkSync("gone", join(directory, run, "wandb/latest-run"));
    symlinkSync("log/below-a-file", join(directory, run, "wandb/other-run"));
    const { json, stderr } = await publish(run, "acme/run", "--exclude", "*.txt", "--dry-run");
    const names = (json as PublishPlan).manifest.map(({ name }) => name);
    assert.deepEqual(names, ["config.json", "model.onnx", "optimizer.pt", "wandb/log"]);
    assert.match(stderr, /skipped \.env.*skipped wandb\/latest-run.*training state.*--exclude 'optimizer.pt'/s);
    assert.equal(existsSync(join(store, "acme/run")), false);
    await publish(run, "acme/run", "--include", "*.onnx,.env");
    assert.deepEqual(readdirSync(join(store, "acme/run/v1")).sort(), [".env", manifestName, "model.onnx"]);
  });
});
