import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import net from "node:net";
import { type TestContext, test } from "node:test";
import { HttpServer } from "./http/server.ts";
import { listenShared } from "./http/shared-port.ts";
import { listenForReaders } from "./local-readers.ts";
import { silentLogger } from "./logger.ts";
import { descriptorOf } from "./low-water.ts";
import { NodeClock } from "./node-clock.ts";
import { systemCalls } from "./system/system-calls.ts";
import { boundAddress } from "./tcp-network.ts";

const calls = await systemCalls();
const loopback = { host: "127.0.0.1", port: 0 };
const setting = "/proc/sys/net/ipv4/tcp_congestion_control";
const ofSystem = existsSync(setting) ? readFileSync(setting, "utf8").trim() : undefined;

const without = (...names: string[]): string | false =>
  !names.every((name) => calls?.mayChooseCongestionControl(name)) && `${names.join(" or ")} cannot be chosen here`;
const controlOf = (socket: net.Socket): string | undefined => calls?.congestionControl(descriptorOf(socket) ?? -1);

type Peer = { readonly remoteAddress?: string; readonly localAddress?: string; readonly route?: string };

/** What a connection has when the kernel gives it away, and when the server gets it. `system`: what the listener has at first. */
async function controls(context: TestContext, system: string, peer: Peer): Promise<(string | undefined)[]> {
  const seen: (string | undefined)[] = [];
  const server = net.createServer((socket) => {
    seen.push(controlOf(socket));
    socket.destroy();
  });
  context.after(() => server.close());
  server.once("listening", () => calls?.setCongestionControl(descriptorOf(server) ?? -1, system));
  await listenForReaders(server, loopback);
  server.prependListener("connection", (socket) => {
    const { route, ...addresses } = peer;
    for (const [name, value] of Object.entries(addresses)) Object.defineProperty(socket, name, { value });
    if (route !== undefined) calls?.setCongestionControl(descriptorOf(socket) ?? -1, route);
    seen.push(controlOf(socket));
  });
  await once(net.connect(boundAddress(server)).resume(), "close");
  return seen;
}

test("a reader of the same machine never has BBR", { skip: without("bbr") }, async (context) => {
  for (const peer of [
    {},
    { remoteAddress: "::ffff:127.0.0.2" },
    { remoteAddress: "::1" },
    { remoteAddress: "198.18.0.1", localAddress: "198.18.0.1" },
  ]) {
    assert.deepEqual(await controls(context, "bbr", peer), ["reno", "reno"], JSON.stringify(peer));
  }
});

test("another machine has BBR before the server sends a byte", { skip: without("bbr") }, async (context) => {
  assert.deepEqual(await controls(context, "bbr", { remoteAddress: "198.18.0.2" }), ["reno", "bbr"]);
});

test("what a route has chosen stays", { skip: without("bbr", "cubic") }, async (context) => {
  assert.deepEqual(await controls(context, "bbr", { remoteAddress: "198.18.0.2", route: "cubic" }), ["cubic", "cubic"]);
});

test("a system that does not pace is left as it is", { skip: without("cubic") }, async (context) => {
  for (const peer of [{}, { remoteAddress: "198.18.0.2" }]) {
    assert.deepEqual(await controls(context, "cubic", peer), ["cubic", "cubic"]);
  }
});

test("Reno can be chosen, and a congestion control that is not there cannot", {
  skip: calls === undefined && "this machine has no koffi, or is no Linux",
}, () => {
  assert.equal(calls?.mayChooseCongestionControl("reno"), true);
  assert.equal(calls?.mayChooseCongestionControl("none-such"), false);
});

test("ports for readers spare them, and other ports are as the system makes them", {
  skip: (ofSystem !== "bbr" && "this system does not pace") || without("bbr"),
}, async (context) => {
  const clock = new NodeClock();
  const seen: (string | undefined)[] = [];
  const note = (socket: net.Socket): void => {
    seen.push(controlOf(socket));
    socket.end();
  };
  const open = (): HttpServer => {
    const server = new HttpServer({ clock, logger: silentLogger, handler: async () => {} });
    context.after(() => server.close(0));
    return server;
  };
  const onAccepted = (message: unknown): void => note((message as { socket: net.Socket }).socket);
  const accepted = process.getBuiltinModule("node:diagnostics_channel").channel("net.server.socket");
  accepted.subscribe(onAccepted);
  context.after(() => accepted.unsubscribe(onAccepted));
  const shared = await listenShared(loopback, { http: open(), onConnection: () => {}, clock });
  context.after(() => shared.close());
  const ports = [shared.address, await open().listen(loopback, { forReaders: true }), await open().listen(loopback)];
  for (const address of ports) await once(net.connect(address).resume(), "close");
  assert.deepEqual(seen, ["reno", "reno", "bbr"]);
});
