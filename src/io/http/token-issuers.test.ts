import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, before, test } from "node:test";
import { exportJWK, generateKeyPair, type JWK, SignJWT } from "jose";
import type { TokenIssuer } from "../../base/auth/access.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { silentLogger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { HttpClient } from "./client.ts";
import { HttpServer } from "./server.ts";
import { TokenIssuers } from "./token-issuers.ts";

type Pair = Awaited<ReturnType<typeof generateKeyPair>>;

let server: HttpServer;
let http: HttpClient;
let address: string;
let first: Pair;
let second: Pair;
let published: JWK[];
let requestCount = 0;
let isAway = false;
let requiredLogin: string | undefined;
const clock = new ManualClock();

const published1 = async ({ publicKey }: Pair, kid: string): Promise<JWK> => ({
  ...(await exportJWK(publicKey)),
  kid,
  alg: "ES256",
});

before(async () => {
  [first, second] = [await generateKeyPair("ES256"), await generateKeyPair("ES256")];
  published = [await published1(first, "1")];
  server = new HttpServer({
    clock: new NodeClock(),
    logger: silentLogger,
    handler: async (request, response) => {
      requestCount++;
      if (isAway) return response.empty(503);
      if (request.headers["authorization"] !== requiredLogin) return response.empty(401);
      response.json(
        200,
        request.path === "/keys" ? { keys: published } : { issuer: address, jwks_uri: `${address}/keys` },
      );
    },
  });
  const { host, port } = await server.listen({ host: "127.0.0.1", port: 0 });
  address = `http://${host}:${port}`;
  http = new HttpClient({ clock: new NodeClock() });
});
after(async () => {
  await http.close();
  await server.close(0);
});

const settings = (more: Partial<TokenIssuer> = {}): TokenIssuer => ({
  issuer: address,
  audience: "headpond",
  name: "sub",
  groups: "groups",
  prefix: "",
  ...more,
});
const issuersWith = (more?: Partial<TokenIssuer>): TokenIssuers =>
  new TokenIssuers({ issuers: [settings(more)], httpFor: () => http, clock });

function sign({ privateKey }: Pair, kid: string, claims: Record<string, unknown> = {}): Promise<string> {
  const nowSeconds = Math.floor(clock.wallMs() / 1000);
  const all = { iss: address, aud: "headpond", sub: "ann", exp: nowSeconds + 600, groups: ["research"], ...claims };
  return new SignJWT(all).setProtectedHeader({ alg: "ES256", kid }).sign(privateKey);
}

test("a token of a trusted issuer identifies its caller, and is verified once", async () => {
  const issuers = issuersWith({ prefix: "oidc:" });
  const token = await sign(first, "1");
  assert.equal(issuers.known(token), undefined);
  const owner = await issuers.check(token);
  assert.deepEqual([owner.name, owner.groups], ["oidc:ann", ["oidc:research"]]);
  assert.equal(issuers.known(token), owner);
  await clock.advance(601_000);
  assert.equal(issuers.known(token), undefined);
});

test("a forged, altered, misdirected or expired token is rejected, and no error quotes it", async () => {
  const issuers = issuersWith();
  const good = await sign(first, "1");
  const [head = "", body = "", signature = ""] = good.split(".");
  const encoded = (value: object): string => Buffer.from(JSON.stringify(value)).toString("base64url");
  const claims = JSON.parse(Buffer.from(body, "base64url").toString()) as object;
  const hmac = await new SignJWT({ ...claims })
    .setProtectedHeader({ alg: "HS256", kid: "1" })
    .sign(Buffer.from(JSON.stringify(published[0])));
  const wrong: Readonly<Record<string, string>> = {
    "another key": await sign(second, "1"),
    "another audience": await sign(first, "1", { aud: "another" }),
    "another issuer": await sign(first, "1", { iss: `${address}/another` }),
    expired: await sign(first, "1", { exp: Math.floor(clock.wallMs() / 1000) - 60 }),
    "no end": await sign(first, "1", { exp: undefined }),
    "no name": await sign(first, "1", { sub: undefined }),
    altered: [head, encoded({ ...claims, sub: "root" }), signature].join("."),
    "no signature": [encoded({ alg: "none" }), body, ""].join("."),
    "the public key as a secret": hmac,
    nonsense: "eyJ.a.b",
  };
  for (const [what, token] of Object.entries(wrong)) {
    await assert.rejects(issuers.check(token), (error: Error & { code?: string }) => {
      assert.equal(error.code, "unauthenticated", `${what}: ${error.message}`);
      return !error.message.includes(token);
    });
  }
  assert.equal((await issuers.check(good)).name, "ann");
});

test("rotated keys are found, unknown issuers cause no requests, and known keys work while the issuer is down", async () => {
  const issuers = issuersWith();
  await issuers.check(await sign(first, "1"));
  published = [await published1(second, "2")];
  const before = requestCount;
  for (let i = 0; i < 5; i++) await assert.rejects(issuers.check(await sign(second, "2")), { code: "unauthenticated" });
  assert.equal(requestCount, before, "the keys were asked for a moment ago");
  await clock.advance(30_000);
  assert.equal((await issuers.check(await sign(second, "2"))).name, "ann");
  await assert.rejects(issuers.check(await sign(first, "1")), { code: "unauthenticated" });
  isAway = true;
  await clock.advance(3600_000);
  assert.equal((await issuers.check(await sign(second, "2"))).name, "ann");
  await assert.rejects(issuersWith().check(await sign(second, "2")), { code: "unavailable" });
});

test("keys are not fetched over plain HTTP", async () => {
  let asked = 0;
  const request = async (): Promise<never> => {
    asked++;
    throw new Error("nothing leaves this test");
  };
  const issuers = new TokenIssuers({
    issuers: [settings({ keys: "http://keys.example/jwks" })],
    httpFor: () => ({ request }) as unknown as HttpClient,
    clock,
  });
  await assert.rejects(issuers.check(await sign(second, "2")), { code: "unavailable", message: /https/ });
  assert.equal(asked, 0);
});

test("keys are fetched with the current token of tokenFile, or read from keysFile", async (t) => {
  const directory = mkdtempSync(`${tmpdir()}/headpond-issuer-`);
  t.after(() => {
    rmSync(directory, { recursive: true });
    requiredLogin = undefined;
  });
  [isAway, requiredLogin, published] = [false, "Bearer second", [await published1(first, "1")]];
  const token = await sign(first, "1");
  const [tokenFile, keysFile] = [`${directory}/token`, `${directory}/keys.json`];
  await assert.rejects(issuersWith().check(token), /status 401: give the issuer a tokenFile/);
  const withToken = issuersWith({ tokenFile });
  writeFileSync(tokenFile, "first\n");
  await assert.rejects(withToken.check(token), /status 401: check the token in /);
  writeFileSync(tokenFile, "second\n");
  assert.equal((await withToken.check(token)).name, "ann");

  const withKeys = issuersWith({ keysFile });
  await assert.rejects(withKeys.check(token), /keys\.json: ENOENT/);
  writeFileSync(keysFile, "hidden");
  await assert.rejects(withKeys.check(token), /keys\.json: it is not JSON$/);
  writeFileSync(keysFile, JSON.stringify({ keys: published }));
  assert.equal((await withKeys.check(token)).name, "ann");
  await assert.rejects(withKeys.check(await sign(second, "1")), { code: "unauthenticated" });
});
