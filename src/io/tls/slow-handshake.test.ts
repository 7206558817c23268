/** A busy node's kernel accepts a connection long before its process completes the TLS handshake. */

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { test } from "node:test";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { HttpClient } from "../http/client.ts";
import { HttpServer } from "../http/server.ts";
import { silentLogger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { issue, makeAuthority } from "./authority.ts";
import { MutualTls } from "./mutual-tls.ts";

test("a node's handshake may take as long as its response, and no longer", async (context) => {
  const [clock, manual, host] = [new NodeClock(), new ManualClock(), "127.0.0.1"];
  const authority = await makeAuthority("ours", clock.wallMs(), 2);
  const issued = await issue(authority, { names: [host], use: "master", nowMs: clock.wallMs(), days: 1 });
  const tls = new MutualTls({ ...issued, ca: authority.certificate, clock });
  const node = new HttpServer({ clock, logger: silentLogger, tls, handler: async (_, out) => out.text(200, "late") });
  const { port } = await node.listen({ host, port: 0 });
  const kernel = net.createServer().listen(0, host);
  await once(kernel, "listening");
  const client = new HttpClient({ clock: manual, clusterTls: tls });
  context.after(() => Promise.all([client.close(), node.close(0), kernel[Symbol.asyncDispose]()]));
  const requestWithDelay = async (delayMs: number): Promise<string> => {
    const url = `http://${host}:${(kernel.address() as net.AddressInfo).port}/`;
    const request = client.request({ method: "GET", url, connectTimeoutMs: 1000, idleTimeoutMs: 5000 });
    request.catch(() => {});
    const [socket] = (await once(kernel, "connection")) as [net.Socket];
    await once(socket, "readable");
    await manual.advance(delayMs);
    const relayed = net.connect({ host, port });
    for (const each of [socket, relayed]) each.on("error", () => {});
    socket.pipe(relayed).pipe(socket);
    return (await request).text(100);
  };
  await assert.rejects(requestWithDelay(5001), { code: "timeout", message: /within 5000 ms/ });
  assert.equal(await requestWithDelay(4999), "late");
});
