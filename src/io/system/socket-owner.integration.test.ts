import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { test } from "node:test";
import { dial } from "../../testing/listeners/visitor.ts";
import { ownerInTable, ownerOf, prepareSocketOwners } from "./socket-owner.ts";

const skip = process.getuid?.() !== 0 && "another user needs root";

for (const [listen, dialed, seen] of [
  ["127.0.0.1", "127.0.0.1", "127.0.0.1"],
  ["127.0.0.1", "::ffff:127.0.0.1", "127.0.0.1"],
  ["::1", "::1", "::1"],
] as const) {
  test(`the kernel and /proc name the user that connects to ${dialed}, until it closes`, { skip }, async (t) => {
    await prepareSocketOwners();
    const server = net.createServer({ allowHalfOpen: true }).listen(0, listen);
    t.after(() => server.close());
    const hasFailed = await once(server, "listening").then(
      () => false,
      () => true,
    );
    if (hasFailed) return t.skip("this machine has no IPv6");
    const { port } = server.address() as net.AddressInfo;
    for (const user of [0, 4242]) {
      const accepted = once(server, "connection");
      const client = await dial({ user }, { host: dialed, port });
      const [socket] = (await accepted) as [net.Socket];
      const ends = { peer: { host: seen, port: client.localPort ?? 0 }, own: { host: seen, port } };
      assert.deepEqual([ownerOf(ends), ownerInTable(ends)], [user, user]);
      // The kernel reports a closed socket as root's.
      client.destroy();
      await once(socket.resume(), "end");
      assert.deepEqual([ownerOf(ends), ownerInTable(ends)], [undefined, undefined]);
      socket.destroy();
    }
    // Without a connection, the kernel finds the listener on that port.
    assert.equal(ownerOf({ peer: { host: seen, port }, own: { host: seen, port: 9 } }), undefined);
  });
}
