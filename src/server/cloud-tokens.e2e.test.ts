/** The clouds' token libraries are loaded on demand, so only a real process shows that they work in the bundled program. */

import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { runCli } from "../testing/processes/cluster.ts";
import { startConfiguredRole } from "../testing/processes/role-process.ts";
import { type ScriptedAnswer, startAnsweringServer } from "../testing/processes/scripted-answers.ts";

/** Issues tokens, and lists an empty bucket or container for a caller that has one. */
const cloud: ScriptedAnswer = (asked) => {
  const { url = "", headers } = asked.at(-1) ?? {};
  const token = { access_token: "granted", token_type: "Bearer", expires_in: 3600, expires_on: "4102444800" };
  if (url.startsWith("/token"))
    return { status: 200, headers: { "content-type": "application/json" }, body: JSON.stringify(token) };
  if (headers?.authorization !== "Bearer granted") return { status: 403 };
  return { status: 200, body: url.includes("comp=list") ? "<EnumerationResults/>" : "{}" };
};

test("a master gets tokens from Google and Azure", async (t) => {
  const directory = await mkdtemp(`${tmpdir()}/headpond-cloud-tokens-`);
  const server = await startAnsweringServer();
  server.answer(...Array.from({ length: 50 }, () => cloud));
  await writeFile(`${directory}/identity`, "who-i-am");
  const federated = {
    ...{ type: "external_account", audience: "//pool", subject_token_type: "urn:ietf:params:oauth:token-type:jwt" },
    ...{ token_url: `${server.origin}/token`, credential_source: { file: `${directory}/identity` } },
  };
  await writeFile(`${directory}/google.json`, JSON.stringify(federated));
  const environment = {
    ...process.env,
    ...{ GOOGLE_APPLICATION_CREDENTIALS: `${directory}/google.json`, METADATA_SERVER_DETECTION: "none" },
    ...{ AZURE_TOKEN_CREDENTIALS: "ManagedIdentityCredential", AZURE_POD_IDENTITY_AUTHORITY_HOST: server.origin },
    ...{ IDENTITY_ENDPOINT: `${server.origin}/token`, IDENTITY_HEADER: "of-the-machine" },
  };
  const config = { master: { dir: `${directory}/master`, rpc: "127.0.0.1:0", http: "127.0.0.1:0" } };
  const master = await startConfiguredRole("master", "master", directory, config, { environment });
  t.after(async () => {
    await master.process.stop();
    await server.close();
    await rm(directory, { recursive: true, force: true });
  });
  for (const scheme of ["gs", "az"]) {
    const words = ["mount", `/${scheme}`, `${scheme}://weights`, "--option", `endpoint=${server.origin}`];
    const variables = { HEADPOND_MASTERS: master.ready.masters?.join() ?? "" };
    const { code, stderr } = await runCli(words, directory, undefined, variables);
    assert.equal(code, 0, stderr);
  }
});
