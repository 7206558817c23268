import assert from "node:assert/strict";
import { after, test } from "node:test";
import { KiB, MiB } from "../../base/units.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { hmacSha256 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { bodyOf, fileAt, holdsUnderStoreContract, listAll, rejectsWith } from "../../testing/contracts/under-store.ts";
import { type AzureServer, startAzureServer } from "../../testing/processes/azure-server.ts";
import { openUnderStore, type UnderStoreOptions } from "../open.ts";
import type { BeginOptions } from "../staging.ts";
import { entryOrderKey, type UnderStore } from "../under-store.ts";
import { type AzureCredentials, authenticateToAzure } from "./credentials.ts";

const found = await startAzureServer();
if ("missing" in found) test(`azure blob storage (${found.missing})`, { skip: found.missing }, () => {});
else holdsAgainst(found);

function holdsAgainst(server: AzureServer): void {
  after(() => server.close());
  const clock = new NodeClock();
  const dependencies = { disk: new NodeDisk(), clock, logger: silentLogger, metrics: new Metrics(), environment: {} };
  const { endpoint, accountName, accountKey } = server;
  let containers = 0;

  /** Asks as other programs do. */
  const ask = async (method: string, path: string, headers: Record<string, string> = {}): Promise<void> => {
    const credentials: AzureCredentials = { kind: "key", accountName, key: Buffer.from(accountKey, "base64") };
    const request = await authenticateToAzure({ method, url: `${endpoint}/${path}`, headers }, credentials, clock);
    const answer = await fetch(request.url, { method, headers: request.headers as Record<string, string> });
    assert.ok(answer.ok, `${answer.status} ${await answer.text()}`);
  };
  const newContainer = async (): Promise<string> => {
    containers++;
    await ask("PUT", `container-${containers}?restype=container`);
    return `container-${containers}`;
  };
  const open = (uri: string, options: UnderStoreOptions = {}): Promise<UnderStore> =>
    openUnderStore(uri, { endpoint, accountName, accountKey, partSize: "64KiB", ...options }, dependencies);

  for (const prefix of ["", "/deep/prefix"]) {
    holdsUnderStoreContract({
      name: `az${prefix === "" ? "" : ", below a prefix"}`,
      writable: true,
      // One request, just two blocks, several at once.
      writeSizes: prefix === "" ? [64 * KiB, 64 * KiB + 1, 1 * MiB] : [],
      sortsByUtf16: true,
      impossibleNames: ["back\\slash", "..hidden..", "new\nline"],
      open: async () => {
        const store = await open(`az://${await newContainer()}${prefix}`);
        const seed = async (key: string, bytes: Uint8Array): Promise<void> =>
          void (await store.write(key, { body: bodyOf(bytes, 1 << 20) }));
        return { store, seed, close: () => store.close() };
      },
    });
  }

  test("az: a blob with one writer is staged without a second one, and published once", async () => {
    const container = await newContainer();
    const store = await open(`az://${container}`);
    const staging = store.staging ?? assert.fail("no staging");
    const stage = async (key: string, sizeBytes: number, known: BeginOptions) => {
      const handle = await staging.begin(key, known);
      const { receipt } = await staging.stage(key, handle, { body: bodyOf(new Uint8Array(sizeBytes), MiB) });
      await assert.rejects(ask("HEAD", `${container}/${handle}`), /404/);
      return () => staging.publish(key, handle, { receipt, ifAbsent: known.ifAbsent });
    };
    for (const sizeBytes of [0, 1, 200 * KiB]) {
      const key = `dir/${sizeBytes}`;
      const first = await stage(key, sizeBytes, { ifAbsent: true });
      const second = await stage(key, 5, { ifAbsent: true });
      assert.equal(await store.head(key), undefined);
      const { etag } = await first();
      assert.equal((await first()).etag, etag);
      await rejectsWith("already-exists", second());
      assert.partialDeepStrictEqual(await fileAt(store, key), { etag, sizeBytes });
    }
    const overtaken = await stage("large", 5, { isSoleWriter: true });
    await (await stage("large", 6, { isSoleWriter: true }))();
    await rejectsWith("not-found", overtaken());
    await store.close();
  });

  test("az: a copy needs no hidden blob, and is published once", async () => {
    const container = await newContainer();
    const store = await open(`az://${container}`);
    const staging = store.staging ?? assert.fail("no staging");
    const source = await store.write("old", { body: bodyOf("abc") });
    const handle = await staging.begin("new", { ifAbsent: true });
    const { receipt } = (await staging.stageCopy?.("new", handle, source)) ?? assert.fail("no copies");
    await assert.rejects(ask("HEAD", `${container}/${handle}`), /404/);
    const publish = () => staging.publish("new", handle, { receipt, ifAbsent: true });
    assert.deepEqual(await publish(), await publish());
    await store.remove("new");
    await rejectsWith("not-found", publish());
    await store.close();
  });

  test("az: overlapping overwrites of a large blob both succeed", async () => {
    const store = await open(`az://${await newContainer()}`, { partSize: "8MiB" });
    const staging = store.staging ?? assert.fail("no staging");
    const stage = async (sizeBytes: number) => {
      const handle = await staging.begin("large");
      const body = bodyOf(new Uint8Array(sizeBytes), MiB);
      const { receipt } = await staging.stage("large", handle, { body, sizeBytes });
      return () => staging.publish("large", handle, { receipt });
    };
    const overtaken = await stage(17 * MiB);
    await (await stage(5))();
    await overtaken();
    assert.equal((await fileAt(store, "large")).sizeBytes, 17 * MiB);
    await store.close();
  });

  test("az: names that Azure would change are refused", async () => {
    const store = await open(`az://${await newContainer()}`);
    for (const key of ["back\\slash", "dot.", "dir./x", "new\nline"]) {
      assert.match(
        (await rejectsWith("invalid", store.write(key, { body: bodyOf("x") }))).message,
        /Azure cannot store/,
      );
    }
    await store.close();
  });

  test("az: directory markers of other programs are listed as directories, on any page", async () => {
    const container = await newContainer();
    const store = await open(`az://${container}`);
    const headers = { "x-ms-blob-type": "BlockBlob", "content-length": "0", "x-ms-meta-hdi_isfolder": "true" };
    for (const name of ["a", "empty", "slash%2F"]) await ask("PUT", `${container}/${name}`, headers);
    for (const key of ["a/x", "a-b", "a.txt", "z"]) await store.write(key, { body: bodyOf(key) });
    for (const limit of [1, 2, 3, 100]) {
      const names = (await listAll(store, "", limit)).map(entryOrderKey);
      assert.deepEqual(names, ["a-b", "a.txt", "a/", "empty/", "slash/", "z"], `${limit} a page`);
    }
    assert.equal((await store.head("empty"))?.kind, "directory");
    await store.removeDirectory("empty");
    await store.removeDirectory("slash");
    assert.deepEqual((await listAll(store, "", 9)).map(entryOrderKey), ["a-b", "a.txt", "a/", "z"]);
    await store.close();
  });

  test("az: a SAS grants exactly its permissions, also for server-side copies", async () => {
    const container = await newContainer();
    /** "Create a service SAS" in Azure's documentation. */
    const signatureFor = (permissions: string): string => {
      const [expiry, version] = ["2099-01-01T00:00:00Z", "2020-12-06"];
      const resource = `/blob/${accountName}/${container}`;
      const text = [permissions, "", expiry, resource, "", "", "", version, "c", "", "", "", "", "", "", ""].join("\n");
      const signature = Buffer.from(hmacSha256(Buffer.from(accountKey, "base64"), text)).toString("base64");
      return `?sv=${version}&se=${expiry}&sr=c&sp=${permissions}&sig=${encodeURIComponent(signature)}`;
    };
    const openBy = (permissions: string): Promise<UnderStore> =>
      openUnderStore(`az://${container}`, { endpoint, accountName, sasToken: signatureFor(permissions) }, dependencies);
    const [writer, reader] = [await openBy("racwdl"), await openBy("rl")];
    await writer.write("a/one", { body: bodyOf("x") });
    await writer.rename("a", "b c");
    assert.deepEqual((await listAll(reader, "b c", 9)).map(entryOrderKey), ["b c/one"]);
    await rejectsWith("denied", reader.write("a/two", { body: bodyOf("x") }));
    await writer.close();
    await reader.close();
  });

  test("az: an error names the wrong account, container or key, and never contains the key", async () => {
    const container = await newContainer();
    const wrong = Buffer.from("wrong-secret").toString("base64");
    const cases: readonly [uri: string, options: UnderStoreOptions, code: "denied" | "not-found", remedy: RegExp][] = [
      ["az://no-such-container", {}, "not-found", /container no-such-container.*does not exist/],
      [`az://${container}`, { accountKey: wrong }, "denied", /check accountName, accountKey/],
    ];
    for (const [uri, options, code, remedy] of cases) {
      const store = await open(uri, options);
      for (const call of [() => store.head(""), () => store.list(""), () => fileAt(store, "x")]) {
        const error = await rejectsWith(code, call());
        assert.match(error.message, remedy);
        assert.doesNotMatch(`${error.message} ${JSON.stringify(error)}`, new RegExp(wrong));
      }
      await store.close();
    }
  });
}
