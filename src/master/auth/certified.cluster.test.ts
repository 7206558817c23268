/** Identity by certificate: masters and workers are nodes, users have their name, and no claim counts without proof. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { digestHex } from "../../io/hash/hash.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { type Issued, issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const clock = new NodeClock();

async function shown(authority: Issued, name: string, use: "master" | "client"): Promise<MutualTls> {
  const names = use === "master" ? [name, "127.0.0.1"] : [name];
  const { certificate, key } = await issue(authority, { names, use, nowMs: clock.wallMs(), days: 1 });
  return new MutualTls({ ca: authority.certificate, certificate, key, clock });
}

test("a certificate identifies a user, or a master or worker as a node, and a token takes precedence", async () => {
  const authority = await makeAuthority("test", clock.wallMs(), 2);
  const master = await TestMaster.start({ tls: await shown(authority, "m1", "master") });
  const alice = await shown(authority, "alice", "client");
  const client = master.connect(undefined, alice);
  const root = master.connect("hp_root_secret", alice);
  try {
    await master.client.call(methods.changeAccess, {
      isOn: true,
      addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "secret") }],
      grant: [
        { to: "root", right: "admin", path: "/" },
        { to: "alice", right: "write", path: "/alice" },
      ],
    });
    const { caller, grants } = await client.call(methods.identify, {});
    assert.deepEqual([caller, grants.length], [{ name: "alice", groups: [], isPart: false }, 1]);
    await client.call(methods.mkdir, { path: "/alice/own", recursive: true });
    await assert.rejects(client.call(methods.mkdir, { path: "/other" }), { code: "denied", message: /alice/ });
    await assert.rejects(client.call(methods.holders, { ids: [] }), { code: "denied" });
    assert.equal((await root.call(methods.identify, {})).caller.name, "root");
    assert.deepEqual((await master.client.call(methods.identify, {})).caller, { name: "m1", isPart: true, groups: [] });
    await master.client.call(methods.holders, { ids: [] });
  } finally {
    await client.close();
    await root.close();
    await master.close();
  }
});
