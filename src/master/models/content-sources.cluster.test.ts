import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import { pathOfTicket } from "../../rpc/tickets.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const fileOf = (version: string): string => `/m/${version}/model.safetensors`;

/** Ten versions of team a, and then two of team b, with one content. */
async function twoTeams(context: TestContext) {
  const master = await TestMaster.start({ virtual: true });
  context.after(() => master.close());
  await master.mount({ sharing: "trusted" });
  const digest = { algorithm: "sha256", value: digestHex("sha256", "weights") } as const;
  const open = async (version: string) => {
    master.memory.put(`${version}/model.safetensors`, Buffer.from("weights"), { digest });
    return (await master.client.call(methods.open, { path: fileOf(version) })).file.id;
  };
  const id = await open("a/v0");
  for (let number = 1; number < 10; number++) await open(`a/v${number}`);
  assert.deepEqual([await open("b/v1"), await open("b/v2")], [id, id]);
  return { master, id };
}

test("only files of the same team stand in for a path, which its ticket names", async (context) => {
  const { master, id } = await twoTeams(context);
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "b"].map((name) => ({ id: name, name, hash: digestHex("sha256", "secret") })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "b", right: "read", path: "/m/b" },
    ],
  });
  const [root, b] = [master.connect("hp_root_secret"), master.connect("hp_b_secret")];
  try {
    const { sources } = await root.call(methods.describe, { id, path: fileOf("b/v2") });
    assert.deepEqual(
      sources?.map(({ path }) => path),
      [fileOf("b/v2"), fileOf("b/v1")],
    );
    for (const [named, own] of [
      ["b/v2", "b/v2"],
      ["a/v1", "b/v1"],
      [undefined, "b/v1"],
    ] as const) {
      const reply = await b.call(methods.describe, { id, ...(named && { path: fileOf(named) }) });
      assert.equal(pathOfTicket(reply.ticket ?? ""), fileOf(own));
      assert.doesNotMatch(JSON.stringify(reply), /a\/v\d/);
    }
  } finally {
    await Promise.all([root.close(), b.close()]);
  }
});

test("a job resumes with its own paths", async (context) => {
  const { master } = await twoTeams(context);
  const before = await FakeWorker.attach(master, { id: "w1", onLoad: () => new Promise(() => {}) });
  await master.client.call(methods.load, { path: "/m/b/v2", to: "all" });
  await before.close();
  await master.restart();
  const worker = await FakeWorker.attach(master, { id: "w1" });
  const { files } = await master.until("it is ordered", async () =>
    worker.orders.find((order) => order.kind === "load"),
  );
  await worker.close();
  assert.deepEqual(
    files.map(({ path }) => path),
    [fileOf("b/v2")],
  );
});
