/** A cluster in this process with a fake registry, whose model `name` a test mounts at `path`. */

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { MemoryCluster, type MemoryClusterOptions } from "../memory/cluster.ts";
import { FakeRegistry } from "./fake-registry.ts";

export const name = "acme/chat:prod";
export const path = "/models/acme/chat";
const limits = { jobs: { tickMs: 5 }, publishing: { quietMs: 10, retryMs: 20 }, settleMaxMs: 500 };

export async function start(context: TestContext, options: MemoryClusterOptions = {}) {
  const registry = await FakeRegistry.start();
  registry.login = "bearer";
  registry.redirects = true;
  const cluster = await MemoryCluster.start({ mounts: ["/bucket"], limits, ...options });
  const client = connect({ masters: cluster.masters });
  context.after(async () => {
    await client.close();
    await cluster.close();
    registry.close();
  });
  const mount = (more: Readonly<Record<string, string>> = {}, tag = "prod") =>
    client.mount(path, `oci://${registry.host()}/acme/chat:${tag}`, {
      update: true,
      options: { plainHttp: "true", sync: "always", ...more },
    });
  return { registry, cluster, client, mount };
}

export async function load(client: HeadpondClient, directory: string): Promise<void> {
  assert.equal((await (await client.load(directory, { to: "all" })).done()).state, "succeeded");
}

export async function read(client: HeadpondClient, filePath: string): Promise<Buffer> {
  const file = await client.open(filePath);
  return Buffer.from(await file.read({ position: 0, length: file.sizeBytes }));
}

/** Waits until a file has this content. */
export function untilServed(
  cluster: MemoryCluster,
  client: HeadpondClient,
  filePath: string,
  content: Uint8Array,
): Promise<void> {
  return cluster.until(`${filePath} has the expected content`, () =>
    read(client, filePath).then(
      (bytes) => bytes.equals(content),
      () => false,
    ),
  );
}
