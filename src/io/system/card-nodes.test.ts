/** What is near the network cards, on machines that are described as Linux describes them. Threads and memory are placed for real. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { MiB } from "../../base/units.ts";
import { HttpClient } from "../http/client.ts";
import { HttpLanes } from "../http/lanes.ts";
import { HttpServer } from "../http/server.ts";
import { silentLogger as logger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { FileSender } from "../sendfile/file-sender.ts";
import { issue, makeAuthority } from "../tls/authority.ts";
import { MutualTls } from "../tls/mutual-tls.ts";
import { TlsThreads } from "../tls/tls-threads.ts";
import { alignedBuffer, BufferPool } from "./aligned-buffer.ts";
import { CardNodes, leastBusy, type Machine, type Seat } from "./card-nodes.ts";
import { systemCalls } from "./system-calls.ts";

const calls = await systemCalls();
const skip = calls === undefined && "this machine has no koffi, or is no Linux";

type Description = {
  /** The processors of each node. */
  readonly nodes: readonly string[];
  readonly allowed?: string;
  /** What each card says its node is, or the cards that it lies on. */
  readonly cards: Readonly<Record<string, { cidr?: string; node?: number; isVirtio?: true; on?: readonly string[] }>>;
};

function machineOf(context: TestContext, { nodes, allowed = "0-255", cards }: Description): Machine {
  const root = fs.mkdtempSync(join(tmpdir(), "headpond-machine-"));
  context.after(() => fs.rmSync(root, { recursive: true }));
  const write = (path: string, text: unknown): void => {
    fs.mkdirSync(dirname(join(root, path)), { recursive: true });
    fs.writeFileSync(join(root, path), `${String(text)}\n`);
  };
  write("proc/self/status", `Name:\tnode\nCpus_allowed_list:\t${allowed}\nMems_allowed_list:\t0-1`);
  write("sys/devices/system/node/has_cpu", `0-${nodes.length - 1}`);
  for (const [node, list] of nodes.entries()) write(`sys/devices/system/node/node${node}/cpulist`, list);
  for (const [name, { node, isVirtio, on = [] }] of Object.entries(cards)) {
    const card = join(root, "sys/class/net", name);
    fs.mkdirSync(card, { recursive: true });
    for (const lower of on) fs.symlinkSync(`../${lower}`, join(card, `lower_${lower}`));
    if (node === undefined) continue;
    write(`sys/devices/${name}/numa_node`, node);
    write(`sys/devices/${name}/virtio0/vendor`, "0x1af4");
    fs.symlinkSync(join(root, "sys/devices", name, isVirtio ? "virtio0" : ""), join(card, "device"));
  }
  const addresses = Object.entries(cards).map(([name, { cidr }]) => {
    return [name, cidr === undefined ? [] : [{ address: cidr.replace(/\/.*/, ""), cidr }]] as const;
  });
  return { root, interfaces: () => Object.fromEntries(addresses) };
}

const twoSockets = ["0-3,8-11", "4-7,12-15"];
const rails = {
  eth0: { cidr: "10.0.0.17/16", node: 0 },
  eth1: { cidr: "10.1.0.17/16", node: 1 },
  eth2: { cidr: "fd00:2::17/64", node: 1, isVirtio: true },
} as const;

test("an address belongs to the node of the card whose network has it", { skip }, async (context) => {
  const machine = machineOf(context, { nodes: twoSockets, cards: rails });
  const cards = await CardNodes.find(["10.0.0.17", "10.1.0.17", "fd00:2::17"], machine);
  assert.deepEqual(cards.seats, [
    { node: 0, processors: [0, 1, 2, 3, 8, 9, 10, 11] },
    { node: 1, processors: [4, 5, 6, 7, 12, 13, 14, 15] },
  ]);
  const hosts = ["10.0.0.17", "::ffff:10.1.0.17", "10.1.200.3", "[fd00:2::9]", "10.2.0.1", "gpu-18", undefined];
  assert.deepEqual(
    hosts.map((host) => cards.nodeOf(host)),
    [0, 1, 1, 1, undefined, undefined, undefined],
  );
});

test("cards of one network on two nodes are told apart by their own addresses only", { skip }, async (context) => {
  const both = { eth0: { cidr: "10.0.0.1/8", node: 0 }, eth1: { cidr: "10.0.0.2/8", node: 1 } };
  const cards = await CardNodes.find(["10.0.0.1", "10.0.0.2"], machineOf(context, { nodes: twoSockets, cards: both }));
  assert.deepEqual(
    ["10.0.0.1", "10.0.0.2", "10.0.0.3"].map((host) => cards.nodeOf(host)),
    [0, 1, undefined],
  );
});

test("only the worker's own cards count, and only what the system is sure of", { skip }, async (context) => {
  const nodesOf = async (cards: Description["cards"], more: Partial<Description> = {}): Promise<number[]> => {
    const found = await CardNodes.find(["10.1.0.17"], machineOf(context, { nodes: twoSockets, cards, ...more }));
    return found.seats.map(({ node }) => node);
  };
  const cidr = "10.1.0.17/16";
  assert.deepEqual(await nodesOf(rails), [1]);
  assert.deepEqual(
    await nodesOf({ a: { node: 1 }, b: { node: 1 }, bond: { on: ["a", "b"] }, vlan: { cidr, on: ["bond"] } }),
    [1],
  );
  assert.deepEqual(await nodesOf({ a: { node: 0 }, b: { node: 1 }, bond: { cidr, on: ["a", "b"] } }), []);
  assert.deepEqual(await nodesOf({ eth0: { cidr, node: -1 } }), []);
  assert.deepEqual(await nodesOf({ veth: { cidr } }), []);
  assert.deepEqual(await nodesOf({ eth0: { cidr, node: 0 } }, { nodes: ["0-15"] }), []);
  // A container that has processors of one node only has no choice.
  assert.deepEqual(await nodesOf(rails, { allowed: "0-3" }), []);
});

test("nodes share the threads evenly, and a small one gets no more than it can run", { skip }, async (context) => {
  const machine = machineOf(context, { nodes: twoSockets, cards: rails });
  const seated = async (hosts: readonly string[], count: number, wanted?: number): Promise<unknown[]> => {
    const cards = await CardNodes.find(hosts, machine);
    const threads: { seat: Seat | undefined }[] = [];
    while (threads.length < count) threads.push({ seat: cards.seatBeside(threads, count, wanted) });
    return threads.map(({ seat }) => seat?.node);
  };
  assert.deepEqual(await seated(["10.0.0.17", "10.1.0.17"], 4), [0, 1, 0, 1]);
  assert.deepEqual(await seated(["10.0.0.17", "10.1.0.17"], 4, 1), [1, 1, 0, 0]);
  assert.deepEqual(await seated(["10.1.0.17"], 6), [1, 1, 1, 1, undefined, undefined]);
});

test("a connection goes to a thread near its card, until these have much more to do", () => {
  const chosen = (nearLoad: number, node?: number): unknown => {
    const threads = [0, 1].map((at) => ({ seat: { node: at, processors: [] }, load: at === 1 ? nearLoad : 0 }));
    return leastBusy(threads, node)?.seat.node;
  };
  assert.deepEqual([chosen(0, 1), chosen(1, 1), chosen(2, 1), chosen(1)], [1, 1, 0, 0]);
});

test("buffers are dealt out to the nodes, and one of the node that is asked for is given", () => {
  const cards = { settle: (_buffer: Uint8Array, number: number): number => number % 2 };
  const pool = new BufferPool({ bufferBytes: 4096, countMax: 4, cards });
  assert.deepEqual(
    [1, 1, 1, 0].map((node) => pool.nodeOf(pool.tryTake(node) ?? assert.fail())),
    [1, 1, 0, 0],
  );
});

test("the kernel is told which node a buffer is to lie on", { skip }, async (context) => {
  const allowed = calls?.preferNode(alignedBuffer(MiB), 0) === 0 && fs.existsSync("/proc/self/numa_maps");
  if (!allowed) return context.skip("this system lets nobody choose the node of memory");
  const placed = (): number => fs.readFileSync("/proc/self/numa_maps", "utf8").split("prefer:0").length;
  const cards = await CardNodes.find(["10.0.0.17"], machineOf(context, { nodes: twoSockets, cards: rails }));
  const pool = new BufferPool({ bufferBytes: MiB, countMax: 2, isShared: true, cards });
  const before = placed();
  assert.equal(pool.nodeOf(pool.tryTake() ?? assert.fail()), 0);
  assert.ok(placed() > before);
  return undefined;
});

test("lanes, senders and TLS threads keep to the processors near their card", { skip }, async (context) => {
  const allowedOf = (task: string): string =>
    /Cpus_allowed_list:\s*(\S+)/.exec(fs.readFileSync(`/proc/self/task/${task}/status`, "utf8"))?.[1] ?? "";
  const all = allowedOf(String(process.pid));
  const near = /[0-9]+$/.exec(all)?.[0] ?? "";
  if (near === all) return context.skip("this process has one processor");
  const description = { nodes: ["250", near], cards: { lo: { cidr: "127.0.0.1/8", node: 1 } } };
  const cards = await CardNodes.find(["localhost"], machineOf(context, description));
  const clock = new NodeClock();
  const nowMs = clock.wallMs();
  const authority = await makeAuthority("test", nowMs, 2);
  const issued = await issue(authority, { names: ["127.0.0.1"], use: "part", nowMs, days: 1 });
  const tls = new MutualTls({ ...issued, ca: authority.certificate, clock });
  const options = { threads: 1, logger, cards };
  const [sender, tlsThreads, lanes] = [
    await FileSender.open(options),
    await TlsThreads.open(options),
    new HttpLanes(options),
  ];
  const server = new HttpServer({
    clock,
    logger,
    tls,
    tlsThreads,
    handler: async (_, response) => response.empty(204),
  });
  const client = new HttpClient({ clock, parts: tls, lanes });
  context.after(async () => {
    await Promise.all([client.close(), server.close(0)]);
    await Promise.all([lanes.close(), sender?.close(), tlsThreads?.close(0)]);
  });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  await (await client.request({ method: "GET", url: `http://127.0.0.1:${port}/`, isBulk: true })).bytes(0);
  const seatedCount = (): number => fs.readdirSync("/proc/self/task").filter((task) => allowedOf(task) === near).length;
  for (let i = 0; i < 6000 && seatedCount() < 3; i++) await clock.sleep(10);
  assert.equal(seatedCount(), 3);
  assert.equal(allowedOf(String(process.pid)), all);
  return undefined;
});
