/** Symbolic links in a real directory that two teams share through one `file://` mount. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { formatAddress } from "../base/address.ts";
import type { Path } from "../base/path.ts";
import { connect } from "../client/connect.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { RpcClient } from "../rpc/client.ts";
import { masterService } from "../rpc/master-service.ts";
import { MemoryCluster } from "./memory/cluster.ts";

const { methods } = masterService;
const refusal = { code: "denied", message: /^(?!.*secret).*symbolic link.*sharing=trusted/ };
const missing = { code: "not-found" };
const secrets = { large: "b".repeat(100_000), small: "of b" };
let top: string;
let cluster: MemoryCluster;
let root: RpcClient;
let rpc: RpcClient;
let ann: ReturnType<typeof connect>;

function emptied(name: string): string {
  const path = join(top, name);
  fs.mkdirSync(dirname(path), { recursive: true });
  fs.rmSync(path, { recursive: true, force: true });
  return path;
}
const put = (name: string, text: string) => fs.writeFileSync(emptied(name), text);
const link = (name: string, target: string) => fs.symlinkSync(target, emptied(name));
async function read(path: string): Promise<string> {
  await using file = await ann.open(path);
  return Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString();
}
const isKnown = (path: string) => cluster.master.namespace.find(path as Path) !== undefined;
const grant = (to: string, right: "read" | "write", path: string) =>
  root.call(methods.changeAccess, { grant: [{ to, right, path }] });
const mount = (path: string, name: string, options = {}) =>
  root.call(methods.mount, { path, uri: `file://${top}/${name}`, options });

function assertUntouched(): void {
  const directory = join(top, "m/b/secret");
  const files = fs.readdirSync(directory).map((name) => [name, fs.readFileSync(join(directory, name), "utf8")]);
  assert.deepEqual(Object.fromEntries(files), secrets);
}

async function atWorker(route: string, ticket = "", init: RequestInit = {}) {
  const address = formatAddress(cluster.workers[0]?.worker.dataAddress ?? assert.fail());
  const response = await fetch(`http://${address}/v1/${route}`, { ...init, headers: { "x-headpond-ticket": ticket } });
  return { ok: response.ok, text: await response.text() };
}

before(async () => {
  top = fs.mkdtempSync(join(tmpdir(), "headpond-links-"));
  for (const [name, text] of Object.entries(secrets)) put(`m/b/secret/${name}`, text);
  put("m/a/v1/w", "of a");
  put("m/public/base/w", "public");
  put("old/b/secret/w", "of b");
  put("old/a/v1/w", "of a");
  link("old/a/deep/base", "../../b/secret");
  link("old/a/file", "../b/secret/w");
  link("old/a/latest", "v1");
  cluster = await MemoryCluster.start({ mounts: [], disk: new NodeDisk() });
  [root, rpc] = [cluster.master.connect("hp_root_s"), cluster.master.connect("hp_ann_s")];
  ann = connect({ masters: cluster.masters, token: "hp_ann_s" });
  await mount("/m", "m");
  await mount("/old", "old", { sync: "never" });
  await root.call(methods.changeAccess, {
    addCredentials: ["root", "ann"].map((name) => ({ id: name, name, hash: digestHex("sha256", "s") })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "write", path: "/m/a" },
      { to: "ann", right: "read", path: "/old/a" },
      { to: "bob", right: "write", path: "/m/b" },
      { to: "everyone", right: "read", path: "/m/public" },
    ],
  });
  // Without access control, every link is followed.
  for (const name of ["deep/base/w", "file", "latest/w"]) await read(`/old/a/${name}`);
  await root.call(methods.changeAccess, { isOn: true });
  await cluster.until("the worker enforces access control", () => cluster.workers[0]?.worker.access.isOn === true);
});
after(async () => {
  await Promise.all([ann.close(), root.close(), rpc.close()]);
  await cluster.close();
  fs.rmSync(top, { recursive: true });
});

test("links that were listed and cached under other grants disappear, also if the mount never syncs", async () => {
  await cluster.until("the links are gone", () => !isKnown("/old/a/deep/base") && !isKnown("/old/a/file"));
  await assert.rejects(read("/old/a/deep/base/w"), missing);
  assert.ok(isKnown("/old/a/latest/w"));
  await grant("bob", "read", "/old/a/latest/w");
  await cluster.until("the file below the link is gone", () => !isKnown("/old/a/latest/w"));
});

test("a link to another team's file or directory is neither read nor listed, also in a chain", async () => {
  link("m/a/l/directory", "../../b/secret");
  link("m/a/l/file", `${top}/m/b/secret/small`);
  link("m/a/l/chain", "file");
  link("m/a/l/top", "../..");
  link("m/a/l/own", "../v1");
  for (const name of ["directory/small", "directory/none", "directory/small/x", "file", "chain", "top/b/secret/large"])
    await assert.rejects(read(`/m/a/l/${name}`), missing, name);
  const listed: string[] = [];
  for await (const { path } of ann.list("/m/a/l")) listed.push(path);
  assert.deepEqual(listed, ["/m/a/l/own"]);
});

test("nothing is changed through such a link", async () => {
  link("m/a/door", "../b/secret");
  await assert.rejects(ann.write("/m/a/door/small", Buffer.from("x")), refusal);
  await assert.rejects(ann.write("/m/a/door/new/w", Buffer.from("x")), refusal);
  await assert.rejects(ann.mkdir("/m/a/door/new", { recursive: true }), refusal);
  await assert.rejects(ann.remove("/m/a/door/small"), missing);
  assertUntouched();
});

test("a team reads and writes through its own links, and only reads through one to public files", async () => {
  link("m/a/latest", "v1");
  link("m/a/base", "../public/base");
  const within = [{ right: "read" as const, path: "/m/a/latest" }];
  await root.call(methods.changeAccess, {
    addCredentials: [{ id: "pod", name: "ann", hash: digestHex("sha256", "s"), within }],
  });
  assert.equal(await read("/m/a/latest/w"), "of a");
  await ann.write("/m/a/latest/sub/new", Buffer.from("x"));
  assert.equal(await read("/m/a/v1/sub/new"), "x");
  assert.equal(await read("/m/a/base/w"), "public");
  await assert.rejects(ann.write("/m/a/base/w", Buffer.from("x")), refusal);
  await assert.rejects(ann.remove("/m/a/base/w"), refusal);
  await assert.rejects(ann.rename("/m/a/base/w", "/m/a/taken"), refusal);
  await assert.rejects(ann.rename("/m/a/v1/w", "/m/a/base/other"), refusal);
  await ann.remove("/m/a/base", { recursive: true });
  assert.deepEqual(fs.readdirSync(join(top, "m/public/base")), ["w"]);
});

test("a directory that becomes a link after its listing is not read by a worker, copied or emptied", async () => {
  put("m/a/moved/large", secrets.large);
  put("m/a/moved/small", secrets.small);
  const opened = await Promise.all(
    Object.keys(secrets).map((name) => rpc.call(methods.open, { path: `/m/a/moved/${name}` })),
  );
  // The files keep their ETags.
  fs.renameSync(join(top, "m/a/moved"), emptied("m/b/secret"));
  link("m/a/moved", "../b/secret");
  for (const { file, ticket } of opened) {
    const { id } = await rpc.call(methods.beginWrite, { path: "/m/a/copy" });
    await assert.rejects(rpc.call(methods.copyWrite, { id, path: "/m/a/copy", from: file.path, etag: file.etag }), {
      message: refusal.message,
    });
    assert.match((await atWorker(`files/${file.id}`, ticket)).text.slice(0, 1000), refusal.message);
  }
  await assert.rejects(ann.remove("/m/a/moved/small"));
  assertUntouched();
});

test("a link that appears after a write has begun stops both the commit and the worker", async () => {
  const path = "/m/a/late/small";
  const { id, mountId, key, handle, ticket } = await rpc.call(methods.beginWrite, { path });
  const upload = (route: string) =>
    atWorker(`objects/${mountId}${route}key=${key}&file=${id}`, ticket, { method: "PUT", body: "x" });
  const { receipt } = JSON.parse((await upload(`/staged?handle=${handle}&`)).text) as { receipt: string };
  link("m/a/late", "../b/secret");
  assert.match((await upload("?")).text, refusal.message);
  const content = { sha256: digestHex("sha256", "x"), sizeBytes: 1, etag: "", modifiedMs: 1, receipt };
  await assert.rejects(rpc.call(methods.commitWrite, { id, path, ...content }), refusal);
  await cluster.until("the staged file is discarded", () => !fs.existsSync(join(top, "m/a", handle ?? "")));
  assertUntouched();
});

test("links=all leads into another mount only as far as its grants do, even from a trusted mount", async () => {
  put("unmounted/w", "outside");
  put("all/b/w", "trusted");
  for (const [name, target] of Object.entries({
    b: "m/b/secret",
    public: "m/public/base",
    out: "unmounted",
    in: "all/b",
  }))
    link(`all/a/${name}`, `../../${target}`);
  await mount("/all", "all", { links: "all", sharing: "trusted" });
  await grant("ann", "write", "/all/a");
  await assert.rejects(read("/all/a/b/small"), missing);
  put("unmounted/team/b/w", "of b");
  await mount("/nested", "unmounted/team/b");
  await assert.rejects(ann.rename("/all/a/out/team", "/all/a/taken"), refusal);
  await assert.rejects(ann.write("/all/a/b/small", Buffer.from("x")), refusal);
  assert.deepEqual(await Promise.all(["public", "out", "in"].map((name) => read(`/all/a/${name}/w`))), [
    "public",
    "outside",
    "trusted",
  ]);
});

test("a reader of a snapshot in a Hugging Face cache gets the blobs of that repository only", async () => {
  const snapshot = "m/hub/models--a--chat/snapshots/1";
  for (const name of ["a", "b"]) put(`m/hub/models--${name}--chat/blobs/0f`, name);
  link(`${snapshot}/own`, "../../blobs/0f");
  link(`${snapshot}/other`, "../../../models--b--chat/blobs/0f");
  await mount("/snapshot", snapshot, { links: "all" });
  for (const path of [`/${snapshot}`, "/snapshot"]) {
    await grant("ann", "read", path);
    assert.equal(await read(`${path}/own`), "a");
    await assert.rejects(read(`${path}/other`), missing);
  }
});
