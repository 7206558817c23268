/** The kernel of a frozen peer (SIGSTOP) accepts connections, but nothing responds, not even to a TLS handshake. */

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { test } from "node:test";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { HttpClient } from "../../io/http/client.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { Fill } from "../fill/fill.ts";
import { PeerClient, peerLimits } from "./peer-client.ts";

const host = "127.0.0.1";

async function makeTls(): Promise<MutualTls> {
  const clock = new NodeClock();
  const authority = await makeAuthority("ours", clock.wallMs(), 2);
  const issued = await issue(authority, { names: [host], use: "master", nowMs: clock.wallMs(), days: 1 });
  return new MutualTls({ ...issued, ca: authority.certificate, clock });
}

for (const hasTls of [false, true]) {
  const name = `a block read abandons a frozen peer after one silence and one probe, ${hasTls ? "with" : "without"} TLS`;
  test(name, { timeout: 60_000 }, async (context) => {
    const [clock, clusterTls] = [new ManualClock(), hasTls ? await makeTls() : undefined];
    const [http, control] = [new HttpClient({ clock, clusterTls }), new HttpClient({ clock, clusterTls })];
    const kernel = net.createServer().listen(0, host);
    await once(kernel, "listening");
    context.after(() => Promise.all([http.close(), control.close()]));
    context.after(() => void kernel.close());
    const firstBytes = async (): Promise<void> => {
      const [socket] = (await once(kernel, "connection")) as [net.Socket];
      context.after(() => socket.destroy());
      await once(socket, "readable");
    };
    const client = new PeerClient({
      http,
      control,
      clock,
      limits: peerLimits,
      onBytes: () => {},
      cache: { clusterId: undefined },
    });
    const file = { id: "1-1", descriptor: {}, blockLength: () => 1 } as unknown as CachedFile;
    const address = `${host}:${(kernel.address() as net.AddressInfo).port}`;
    const peers = { address, worker: "w2" as WorkerId, by: "w1" as WorkerId, workersVersion: 1 };
    const reading = client.readBlocks(
      { ...peers, isSlow: false, skipped: [], heldOnly: false },
      [new Fill({ file, block: 0 as BlockIndex, priority: 0 })],
      new AbortController().signal,
      () => assert.fail("a frozen peer sends no block"),
    );
    const failed = assert.rejects(reading, { code: "timeout", message: "worker w2 is silent" });
    await firstBytes();
    await Promise.all([firstBytes(), clock.advance(peerLimits.quietMs)]);
    // No more time passes, so a read that needs more never ends.
    await clock.advance(peerLimits.probeTimeoutMs);
    await failed;
  });
}
