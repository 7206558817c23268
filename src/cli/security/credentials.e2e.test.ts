/** Credentials as operators supply them: files saved on Windows, and an issuer behind an intermediate CA. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer, type Server } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { exportJWK, generateKeyPair, SignJWT } from "jose";
import { newSecretKey } from "../../io/crypto/seal.ts";
import { Authority, hasOpenSsl } from "../../testing/processes/certificates.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { type StartedRole, startConfiguredRole } from "../../testing/processes/role-process.ts";

const { runCli } = reusedCli();

const skip = hasOpenSsl() ? false : "needs openssl";
const nodeSecret = "a-secret-of-more-than-thirty-two-letters";
let directory: string;
let provider: Server | undefined;
let master: StartedRole | undefined;
let jwt: string;

/** As `>` of Windows PowerShell writes it. */
const windowsText = (text: string): Buffer => Buffer.from(`\uFEFF${text}\r\n`, "utf16le");

async function save(name: string, content: string | Buffer): Promise<string> {
  await writeFile(join(directory, name), content);
  return join(directory, name);
}

async function ok(words: readonly string[], environment = {}, input?: Buffer): Promise<string> {
  const variables = { HEADPOND_MASTERS: master?.ready.masters?.join() ?? "", ...environment };
  const { code, stdout, stderr } = await runCli([...words], directory, input, variables);
  assert.equal(code, 0, `${words.join(" ")}: ${stderr}`);
  return stdout.trim();
}

before(async () => {
  directory = await mkdtemp(join(tmpdir(), "headpond-credentials-"));
  if (skip !== false) return;
  // Replace the files of a CA by those of an intermediate one. The master never sees the root.
  const intermediate = new Authority(directory, "intermediate");
  const signed = new Authority(directory, "root").signAuthority("middle");
  await save("intermediate.key", signed.key);
  const ca = await save("intermediate.pem", signed.certificate);
  const { certificate: cert, key } = intermediate.sign("issuer");
  const pair = await generateKeyPair("ES256");
  const keys = JSON.stringify({ keys: [await exportJWK(pair.publicKey)] });
  provider = createServer({ cert, key }, ({ headers }, response) => {
    // Like the Kubernetes API server.
    response.writeHead(headers.accept?.includes("application/jwk-set+json") === true ? 200 : 406).end(keys);
  });
  await once(provider.listen(0, "127.0.0.1"), "listening");
  const issuer = `https://127.0.0.1:${(provider.address() as AddressInfo).port}`;
  jwt = await new SignJWT({ iss: issuer, aud: "headpond", sub: "dora", realm_access: { roles: ["ML Team"] } })
    .setProtectedHeader({ alg: "ES256" })
    .setExpirationTime("1h")
    .sign(pair.privateKey);
  const config = {
    master: {
      ...{ dir: join(directory, "master"), rpc: "127.0.0.1:0", http: "127.0.0.1:0" },
      secretsFile: await save("secrets.key", windowsText(newSecretKey())),
    },
    access: {
      tokenFile: await save("node-secret", windowsText(nodeSecret)),
      issuers: [
        { issuer, audience: "headpond", keys: `${issuer}/keys`, ca, groups: "realm_access.roles", prefix: "sso:" },
      ],
    },
  };
  master = await startConfiguredRole("master", "master", directory, config);
  await ok(["login"], {}, windowsText(await ok(["access", "on"])));
});
after(async () => {
  await master?.process.stop();
  provider?.close();
  await rm(directory, { recursive: true, force: true });
});

test("a token of an issuer behind an intermediate CA, in a UTF-16 file, gets the grant of its group", {
  skip,
}, async () => {
  await ok(["access", "grant", "group:sso:ML Team", "read", "/"], { HEADPOND_TOKEN: nodeSecret });
  await ok(["fs", "ls", "/"], { HEADPOND_TOKEN_FILE: await save("token", windowsText(jwt)) });
});

test("`tokens rm` names what ends with a token, and `journal restore` warns that it comes back", { skip }, async () => {
  const first = await ok(["tokens", "add", "ci"]);
  await ok(["access", "grant", "ci", "read", "/"]);
  const { id } = JSON.parse(await ok(["tokens", "add", "ci", "--s3", "--json"], { HEADPOND_TOKEN: first })) as {
    id: string;
  };
  await ok(["journal", "backup", join(directory, "backup")]);
  assert.match(await ok(["tokens", "rm", first]), new RegExp(`also revoked: ${id} of ci`));
  const restored = await ok(["journal", "restore", join(directory, "backup"), "--dir", join(directory, "restored")]);
  assert.match(restored, /warning: .*tokens, S3 keys and grants that were revoked later are valid again/);
});
