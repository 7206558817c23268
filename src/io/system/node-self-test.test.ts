import assert from "node:assert/strict";
import http from "node:http";
import net from "node:net";
import { type TestContext, test } from "node:test";
import { Random } from "../../base/random.ts";
import { HttpClient } from "../http/client.ts";
import { NodeClock } from "../node-clock.ts";
import { boundAddress, listenOn } from "../tcp-network.ts";
import { nodeFeatures, setNodeFeatures, socketDescriptor } from "./node-internals.ts";
import { runProbes, testNodeFeatures } from "./node-self-test.ts";
import { sharedBuffer } from "./shared-buffers.ts";

const entry = new URL("self-test-thread.ts", import.meta.url).href;
const tested = await testNodeFeatures();

/** Runs the probes on a Node that `change` has altered. Returns the features that are off. */
async function failingAfter(change: string): Promise<string[]> {
  const source = `import net from "node:net"; import tls from "node:tls"; ${change}; await import("${entry}");`;
  const { features } = await runProbes(new URL(`data:text/javascript,${encodeURIComponent(source)}`), false);
  return Object.entries(features).flatMap(([name, isOn]) => (isOn ? [] : [name]));
}

test("the pinned Node passes every probe", () => {
  assert.deepEqual(tested.failures, []);
  assert.ok(Object.values(tested.features).every(Boolean));
});

test("a Node that throws from its read callback for shared memory loses only that feature", async () => {
  const change = `
    const { connect } = net;
    const bufferOf = Object.getOwnPropertyDescriptor(Object.getPrototypeOf(Uint8Array.prototype), "buffer").get;
    net.connect = ({ onread, ...target }) => connect({ ...target, onread: onread && {
      buffer: onread.buffer,
      callback(count, view) {
        if (bufferOf.call(view) instanceof SharedArrayBuffer) throw new TypeError("incompatible receiver");
        return onread.callback(count, view);
      },
    } })`;
  assert.deepEqual(await failingAfter(change), ["sharedReadBuffers"]);
});

test("a Node without useUserBuffer loses only that feature", async () => {
  const change = `
    const { connect } = tls;
    tls.connect = (options) => connect(options).on("secureConnect", function () { this._handle.useUserBuffer = undefined; })`;
  assert.deepEqual(await failingAfter(change), ["tlsReadBuffers"]);
});

test("a self-test that cannot start says so", async () => {
  const { failures } = await runProbes(new URL("no-such-thread.ts", import.meta.url), false);
  assert.match(failures.join(), /no-such-thread/);
});

async function serve(t: TestContext, body: Uint8Array): Promise<number> {
  const server = http.createServer((_request, response) => response.end(body));
  await listenOn(server, { host: "127.0.0.1", port: 0 });
  t.after(() => server.close().closeAllConnections());
  return boundAddress(server).port;
}

for (const off of [undefined, "sharedReadBuffers", "readBuffers", "descriptors"] as const) {
  test(`a body arrives in shared memory ${off === undefined ? "with all features" : `without ${off}`}`, async (t) => {
    setNodeFeatures({ ...tested.features, ...(off && { [off]: false }) });
    t.after(() => setNodeFeatures(tested.features));
    const body = new Random(1).bytes(3_000_001);
    const port = await serve(t, body);
    const client = new HttpClient({ clock: new NodeClock() });
    t.after(() => client.close());
    const target = sharedBuffer(body.length);
    const response = await client.request({ method: "GET", url: `http://127.0.0.1:${port}/` });
    assert.equal(await response.readInto(target), body.length);
    assert.ok(target.equals(body));
    const socket = net.connect(port, "127.0.0.1");
    await new Promise((resolve) => socket.once("connect", resolve));
    assert.equal(socketDescriptor(socket) !== undefined, nodeFeatures().descriptors);
    socket.destroy();
  });
}
