/** The `certs` commands, without a cluster. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { hostname, tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, before, test } from "node:test";
import { applyFor, readToken } from "../../io/tls/invitation.ts";
import { runCli } from "../../testing/processes/cluster.ts";
import { headpondBin, ServerProcess } from "../../testing/processes/role-process.ts";
import { inviterHost } from "./certs-invite.ts";

const directory = mkdtempSync(join(tmpdir(), "headpond-certs-"));
before(async () => assert.equal((await runCli(["certs", "init"], directory)).code, 0));
after(() => rmSync(directory, { recursive: true }));

test("`certs issue` does not overwrite the CA", async () => {
  const read = (): string[] => ["ca.pem", "ca.key"].map((name) => readFileSync(join(directory, "certs", name), "utf8"));
  const authority = read();
  const { stderr } = await runCli(["certs", "issue", "ca", "--client"], directory);
  assert.deepEqual(read(), authority);
  assert.match(stderr, /would overwrite the CA's files/);
});

test("an invitation on all interfaces names master.advertise before the host name", () => {
  assert.equal(inviterHost("0.0.0.0", "h1.internal"), "h1.internal");
  assert.equal(inviterHost("::", undefined), hostname());
  assert.equal(inviterHost("127.0.0.1", "h1.internal"), "127.0.0.1");
});

test("`certs invite` exits once a machine has joined", { timeout: 60_000 }, async (context) => {
  const words = ["certs", "invite", "--dir", join(directory, "certs"), "--listen", "127.0.0.1:0", "--json"];
  const inviter = new ServerProcess("invite", process.execPath, [headpondBin, ...words]);
  context.after(() => inviter.stop());
  const exited = once(inviter.child, "exit");
  const [line] = await once(createInterface({ input: inviter.stdout }), "line");
  const { token } = JSON.parse(String(line)) as { token: string };
  await applyFor(readToken(token), ["newcomer"], { role: "worker" });
  assert.deepEqual(await exited, [0, null], inviter.log);
});
