import assert from "node:assert/strict";
import { test } from "node:test";
import { modelOf, modelRoots } from "../../base/models/model-roots.ts";
import { rootPath } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;

/** The rule itself, applied to every file of the namespace. */
function scanOfAll({ namespace }: TestMaster): string[] {
  const files = [...namespace.walk(rootPath, 100)].flat().flatMap(({ kind, path }) => (kind === "file" ? path : []));
  const roots = modelRoots(files);
  const groups = Map.groupBy(files, (path) => modelOf(path, roots));
  return [...groups].flatMap(([path, own]) => (path === undefined ? [] : `${path} ${own.length}`)).sort();
}

async function allPages({ client }: TestMaster, limit: number): Promise<string[]> {
  const found: string[] = [];
  let after: string | undefined;
  do {
    const page = await client.call(methods.models, { limit, ...(after && { after }) });
    found.push(...page.models.map(({ path, files }) => `${path} ${files}`));
    after = page.next;
  } while (after !== undefined);
  return found.sort();
}

for (const [seed, path] of ["/models", "/elsewhere", "/models", "/elsewhere"].entries()) {
  test(`after any change below ${path}, the pages of models equal a scan of all files (seed ${seed})`, async (t) => {
    const random = new Random(seed + 1);
    const master = await TestMaster.start({ virtual: true });
    t.after(() => master.close());
    const { client, memory } = master;
    await client.call(methods.mount, { path, uri: memory.uri, options: { sync: "never" } });
    for (let i = 1; i <= 18; i++) memory.put(`a/long/v${i}/model.safetensors`, Buffer.from(`w${i}`));
    const model = (): string => random.pick(["a/long", "a/long", "a/long-2", "a/short", "b/other"]);
    const directory = (): string =>
      model() + random.pick(["", "/v1", "/v9", "/v18", "/v30", "/step-5", "/onnx", "/latest", "/v9/unet"]);
    const file = (): string => `${directory()}/${random.pick(["model.safetensors", "config.json", "notes.txt"])}`;
    const sync = async () => {
      for await (const _ of client.openStream(methods.sync, { path, recursive: true }));
    };
    const put = () => {
      memory.put(file(), Buffer.from("x"));
      return sync();
    };
    const changes = [
      put,
      put,
      () => client.call(methods.create, { path: `${path}/${file()}`, recursive: true }),
      () => client.call(methods.remove, { path: `${path}/${file()}` }),
      () => client.call(methods.remove, { path: `${path}/${model()}/v9`, recursive: true }),
      () => client.call(methods.rename, { from: `${path}/${directory()}`, to: `${path}/${directory()}` }),
    ];
    await sync();
    for (let step = 0; step < 60; step++) {
      await random
        .pick<() => Promise<unknown>>(changes)()
        .catch((error) => assert.notEqual(error.code, "internal"));
      assert.deepEqual(await allPages(master, random.pick([3, 7, 1000])), scanOfAll(master), `step ${step}`);
    }
  });
}

test("a directory that only the store knows can be the target of a move, or the parent of a new entry", async (t) => {
  const master = await TestMaster.start({ virtual: true });
  t.after(() => master.close());
  const { client, memory } = master;
  await master.mount();
  for (const key of ["live/chat/config.json", "a/b/README", "c/README", "d/README"]) memory.put(key, Buffer.from("x"));
  await client.call(methods.rename, { from: "/m/live/chat", to: "/m/a/b/chat" });
  await client.call(methods.mkdir, { path: "/m/c/new" });
  await client.call(methods.create, { path: "/m/d/new" });
  assert.ok(memory.peek("a/b/chat/config.json") && memory.peek("d/new"));
  await assert.rejects(client.call(methods.mkdir, { path: "/m/absent/new" }), { code: "not-found" });
});
