import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { fileAt, holdsUnderStoreContract, readBytes, rejectsWith } from "../../testing/contracts/under-store.ts";
import { temporaryDirectory } from "../../testing/fixtures/temporary-directory.ts";
import { below } from "../../testing/under-stores/below.ts";
import { digestOf, FakeRegistry, orasLayer } from "../../testing/under-stores/fake-registry.ts";
import { openUnderStore, redactUnderStoreOptions, type UnderStoreOptions } from "../open.ts";
import { isWithdrawn, type UnderStore } from "../under-store.ts";

const name = "acme/chat:prod";
const weights = Buffer.from(new Random(1).bytes(100_000));
const etag = digestOf(weights).slice("sha256:".length);
const account = { username: "ci", password: "secret" };

/** Skips the pauses between retries, and lets a test advance the time. */
class SkippingClock extends NodeClock {
  skippedMs = 0;

  override monotonicMs(): number {
    return super.monotonicMs() + this.skippedMs;
  }

  override sleep(durationMs: number, signal?: AbortSignal): Promise<void> {
    this.skippedMs += durationMs;
    return super.sleep(1, signal);
  }
}

function runtime() {
  return {
    disk: new NodeDisk(),
    clock: new SkippingClock(),
    logger: silentLogger,
    metrics: new Metrics(),
    environment: {},
  };
}

async function rootOf(store: UnderStore): Promise<string> {
  return (await store.currentRoot?.()) ?? assert.fail("the store has no root");
}

type Settings = Partial<Pick<FakeRegistry, "login" | "password" | "redirects" | "expiredStatus">>;
const likeCloud: Settings = { login: "bearer", password: account.password, redirects: true };

/** A registry with one model. `readWeights` reads as a worker does, which has listed nothing. */
async function start(context: TestContext, settings: Settings = {}) {
  const registry = await FakeRegistry.start();
  Object.assign(registry, settings);
  context.after(() => registry.close());
  const root = registry.push(name, { "config.json": "{}", "model.safetensors": weights });
  const dependencies = runtime();
  const open = async (options: UnderStoreOptions = {}, reference = name): Promise<UnderStore> => {
    const uri = `oci://${registry.host()}/${reference}`;
    const store = await openUnderStore(uri, { plainHttp: "true", ...options }, dependencies);
    context.after(() => store.close());
    return store;
  };
  const readWeights = async (store: UnderStore): Promise<void> => {
    const bytes = await readBytes(store, `${root}/model.safetensors`, { position: 0, length: weights.length, etag });
    assert.ok(bytes.equals(weights));
  };
  return { registry, root, open, readWeights, ...dependencies };
}

for (const [title, settings] of Object.entries({ oci: {}, "oci, with tokens and redirects": likeCloud })) {
  holdsUnderStoreContract({
    name: title,
    writable: false,
    open: async () => {
      const registry = await FakeRegistry.start();
      Object.assign(registry, settings);
      const files: Record<string, Uint8Array> = {};
      registry.push(name, files);
      const store = await openUnderStore(
        `oci://${registry.host()}/${name}`,
        { plainHttp: "true", ...account },
        runtime(),
      );
      let root = await rootOf(store);
      return {
        store: below(store, () => root),
        seed: async (key, bytes) => {
          files[key] = bytes;
          registry.push(name, files);
          root = await rootOf(store);
        },
        close: async () => {
          await store.close();
          registry.close();
        },
      };
    },
  });
}

test("oci: a tag is polled without pulling its manifest, and a digest never moves", async (context) => {
  const { registry, root, open } = await start(context);
  const store = await open();
  for (let poll = 0; poll < 3; poll++) assert.equal(await rootOf(store), root);
  assert.deepEqual((await fileAt(store, `${root}/model.safetensors`)).digest, { algorithm: "sha256", value: etag });
  assert.equal(registry.gets("registry").length, 1);
  const moved = registry.push(name, { "config.json": "[]" });
  assert.equal(await rootOf(store), moved);
  assert.equal(await rootOf(await open({}, `${name}@${root}`)), root);
  const missing = await rejectsWith("denied", rootOf(await open({}, "acme/chat:v9")));
  assert.match(missing.message, /has no manifest v9 of acme\/chat/);
});

test("oci: a registry that has no HEAD, and serves manifests only by tag, can be listed and followed", async (context) => {
  const { registry, root, open } = await start(context);
  registry.contents.delete(`acme/chat/manifests/${root}`);
  registry.intercept = ({ method }, response) => method === "HEAD" && response.writeHead(405).end().writableEnded;
  const store = await open();
  assert.equal((await store.list(root)).entries.length, 2);
  const moved = registry.push(name, {});
  assert.equal(await rootOf(store), moved);
});

test("oci: a deleted manifest does not look like deleted files, and its blobs stay readable", async (context) => {
  const { registry, root, open, readWeights } = await start(context);
  for (const version of [root, "prod"]) registry.contents.delete(`acme/chat/manifests/${version}`);
  const store = await open();
  await assert.rejects(store.list(root), isWithdrawn);
  await assert.rejects(store.head(`${root}/config.json`), isWithdrawn);
  await readWeights(store);
});

test("oci: an index with one manifest shows that manifest's files", async (context) => {
  const { registry, root, open } = await start(context);
  const index = registry.pushManifest(name, { manifests: [{ digest: root }] });
  const store = await open();
  assert.equal(await rootOf(store), index);
  assert.equal((await fileAt(store, `${index}/model.safetensors`)).etag, etag);
});

test("oci: a manifest that is too large, or does not match its digest, is refused", async (context) => {
  const { registry, root, open } = await start(context);
  registry.pushManifest(name, { layers: [], padding: " ".repeat(4 * MiB) });
  const store = await open();
  assert.match((await rejectsWith("unsupported", rootOf(store))).message, /is larger than 4/);
  registry.contents.set(`acme/chat/manifests/${root}`, Buffer.from('{"schemaVersion":2,"layers":[]}'));
  await rejectsWith("corrupt", store.list(root));
});

test("oci: a digest is confirmed only if the repository has the blob", async (context) => {
  const { registry, root, open } = await start(context, { redirects: true });
  assert.equal(await (await open()).confirm?.(`${root}/model.safetensors`, etag), true);
  const claimed = registry.pushManifest("other/chat:v1", { layers: [orasLayer("model.safetensors", weights)] });
  assert.equal(await (await open({}, "other/chat:v1")).confirm?.(`${claimed}/model.safetensors`, etag), false);
});

test("oci: concurrent anonymous reads share one token, which is replaced before it expires", async (context) => {
  const { registry, open, readWeights, clock, metrics } = await start(context, { login: "bearer" });
  const store = await open();
  await Promise.all(Array.from({ length: 8 }, () => readWeights(store)));
  assert.equal(registry.gets("tokens").length, 1);
  clock.skippedMs += 290_000;
  await readWeights(store);
  assert.equal(registry.gets("tokens").length, 2);
  assert.match(await metrics.text(), /operation="token"[^}]*\} 2$/m);
});

for (const expiredStatus of [400, 403, 404]) {
  test(`oci: a broken read resumes after its token and its signed URL (${expiredStatus}) have expired`, async (context) => {
    const { registry, open, readWeights } = await start(context, { ...likeCloud, expiredStatus });
    const store = await open({ ...account, requestsMax: "1" });
    await readWeights(store);
    const before = registry.gets("registry").length;
    await readWeights(store);
    assert.equal(registry.gets("registry").length, before, "the signed URL is reused");
    registry.intercept = (_, response) => {
      registry.intercept = () => false;
      registry.expire();
      const { length } = weights;
      response.writeHead(206, { "content-range": `bytes 0-${length - 1}/${length}`, "content-length": length });
      response.write(weights.subarray(0, 1000), () => response.socket?.end());
      return true;
    };
    await readWeights(store);
    assert.equal(registry.gets("tokens").length, 2);
    assert.equal(registry.gets("storage").at(-1)?.headers.range, `bytes=1000-${weights.length - 1}`);
  });
}

const logins = [
  ["basic", "auth"],
  ["bearer", "auth"],
  ["bearer", "identitytoken"],
] as const;
for (const [login, field] of logins) {
  test(`oci: a ${login} login follows the rotation of ${field} in a Docker configuration`, async (context) => {
    const { registry, open, readWeights } = await start(context, { login, redirects: true });
    const file = join(temporaryDirectory("oci"), "config.json");
    const rotate = (password: string): void => {
      registry.password = password;
      registry.expire();
      const entry = { [field]: field === "auth" ? btoa(`ci:${password}`) : password };
      writeFileSync(file, JSON.stringify({ auths: { [registry.host()]: entry } }));
    };
    rotate("first");
    const store = await open({ dockerConfig: `file:${file}` });
    await readWeights(store);
    rotate("se:co&nd");
    await readWeights(store);
    // The next rotation overtakes a login.
    registry.expire();
    registry.intercept = ({ server }) => {
      if (server === "tokens" && registry.password !== "third") rotate("third");
      return false;
    };
    await readWeights(store);
    writeFileSync(file, '{"auths": {');
    registry.expire();
    await readWeights(store);
    assert.ok(registry.gets("storage").every(({ headers }) => headers.authorization === undefined));
  });
}

test("oci: a refused login names the remedy, and never the password", async (context) => {
  const { registry, open } = await start(context, likeCloud);
  const denial = async (options: UnderStoreOptions): Promise<string> =>
    (await rejectsWith("denied", rootOf(await open(options)))).message;
  for (const login of ["basic", "bearer"] as const) {
    registry.login = login;
    assert.match(await denial({}), /set option dockerConfig, or username and password/);
    assert.match(await denial({ dockerConfig: '{"credsStore":"desktop"}' }), /helpers are not run/);
    assert.match(await denial({ username: "ci", password: "hidden" }), /^(?!.*hidden).*credentials may pull it/);
  }
  await rejectsWith("invalid", open({ username: "ci" }));
  assert.doesNotMatch((await rejectsWith("invalid", open({ dockerConfig: "hidden" }))).message, /hidden/);
  const shown = redactUnderStoreOptions("oci://host/chat", { ...account, dockerConfig: "{}" });
  assert.deepEqual(shown, { username: "ci", password: "***", dockerConfig: "***" });
});

test("oci: the target of a redirect gets no credentials, even if it asks for them", async (context) => {
  const { registry, open, readWeights } = await start(context, likeCloud);
  const realm = `http://${registry.host("storage")}/token`;
  let redirectsTokens = false;
  registry.intercept = ({ server }, response) => {
    if (server === "storage") response.writeHead(401, { "www-authenticate": `Bearer realm="${realm}"` }).end();
    if (server === "tokens" && redirectsTokens) response.writeHead(307, { location: realm }).end();
    return response.writableEnded;
  };
  const { message } = await rejectsWith("under-store", readWeights(await open(account)));
  assert.match(message, /redirects to 127\.0\.0\.1:\d+, which responds with 401: .* mount it directly/);
  assert.equal(registry.gets("storage", "/token").length, 0);
  redirectsTokens = true;
  await rejectsWith("denied", readWeights(await open(account)));
  assert.equal(registry.gets("storage", "/token").length, 1);
  assert.ok(registry.gets("storage").every(({ headers }) => headers.authorization === undefined));
});

test("oci: an error of each server is retried, and an exhausted pull quota does not stop reads", async (context) => {
  const { registry, open, readWeights, clock } = await start(context, likeCloud);
  const failing = new Set(["registry", "tokens", "storage"]);
  registry.intercept = ({ server, url }, response) => {
    if (failing.delete(server)) response.writeHead(502).end();
    else if (url.pathname.includes("/manifests/")) response.writeHead(429, { "retry-after": "3600" }).end();
    return response.writableEnded;
  };
  const store = await open(account);
  await readWeights(store);
  assert.equal(failing.size, 0);
  assert.equal((await rejectsWith("overloaded", rootOf(store))).details?.["retryAfterMs"], 3_600_000);
  const { skippedMs } = clock;
  await readWeights(store);
  assert.equal(clock.skippedMs, skippedMs, "the read was paused");
});

test("oci: polling a tag that has moved to an unusable image pulls its manifests once", async (context) => {
  const { registry, open } = await start(context);
  const layers = [{ ...orasLayer("weights", ""), mediaType: "application/vnd.oci.image.layer.v1.tar+xz" }];
  registry.pushManifest(name, { manifests: [{ digest: registry.pushManifest("acme/chat:image", { layers }) }] });
  const store = await open();
  const poll = async () => store.list(await rootOf(store));
  for (let round = 0; round < 3; round++) await rejectsWith("unsupported", poll());
  assert.equal(registry.gets("registry").length, 2);
});

test("oci: an expired token is replaced although its refusal names another token service", async (context) => {
  const { registry, open, readWeights } = await start(context, { login: "bearer" });
  const store = await open();
  await readWeights(store);
  const expired = registry.requests.at(-1)?.headers.authorization;
  registry.expire();
  const challenge = { "www-authenticate": `Bearer realm="http://${registry.host("tokens")}/other"` };
  registry.intercept = ({ headers }, response) =>
    headers.authorization === expired && response.writeHead(401, challenge).end().writableEnded;
  await Promise.all(Array.from({ length: 8 }, () => readWeights(store)));
});

test("oci: after a failed login, the registry is asked again how to log in", async (context) => {
  const { registry, open, readWeights, clock } = await start(context, { ...likeCloud, login: "basic" });
  const anonymous = await open();
  await rejectsWith("denied", readWeights(anonymous));
  registry.login = "none";
  await readWeights(anonymous);

  registry.login = "bearer";
  const store = await open(account);
  await readWeights(store);
  registry.login = "basic";
  registry.intercept = ({ server }, response) => server === "tokens" && response.writeHead(502).end().writableEnded;
  clock.skippedMs += 300_000;
  await rootOf(store);
});
