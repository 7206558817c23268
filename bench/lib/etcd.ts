/**
 * etcd (Debian's etcd-server) as a baseline: three nodes on loopback, with fsync on. Election timing is the default
 * (heartbeat 100 ms, election 1000 ms), tuned as etcd recommends for a local network, or that of Headpond's Raft journal.
 *
 * Both changes are one put by etcd's Go client (`etcd/main.go`): of the alias's target, or of the file's content.
 */

import { execFile } from "node:child_process";
import { type ClientHttp2Session, connect } from "node:http2";
import { join } from "node:path";
import { promisify } from "node:util";
import { messageOf } from "../../src/base/errors.ts";
import { defaultRaftConfig } from "../../src/raft/types.ts";
import { cacheDirectory } from "../../src/testing/processes/made-once.ts";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { Driver } from "./driver.ts";
import {
  type Change,
  type FailoverResult,
  type LoadedPeer,
  type LoadResult,
  measureFailover,
  usualFailoverLoad,
  workload,
} from "./peer.ts";
import { freePort, untilListening } from "./processes.ts";

export type EtcdTimings = { readonly name: string; readonly heartbeatMs: number; readonly electionMs: number };
export const defaultTimings: EtcdTimings = { name: "etcd", heartbeatMs: 100, electionMs: 1000 };
export const tunedTimings: EtcdTimings = { name: "etcd-tuned", heartbeatMs: 20, electionMs: 200 };
export const raftTimings: EtcdTimings = {
  name: `etcd-${defaultRaftConfig.electionTimeoutMs}ms`,
  heartbeatMs: defaultRaftConfig.heartbeatMs,
  electionMs: defaultRaftConfig.electionTimeoutMs,
};

const driverPath = join(cacheDirectory, "bin", "etcd-driver");
const target = Buffer.from("/models/m0/v1");
const requestTimeoutMs = 5000;

type Node = {
  readonly args: readonly string[];
  readonly port: number;
  readonly kv: EtcdKv;
  process: ServerProcess;
};

/** Undefined where there is no etcd. */
export async function startEtcd(directory: string, timings: EtcdTimings = defaultTimings): Promise<Etcd | undefined> {
  const ports = await Promise.all([0, 1, 2].map(async () => [await freePort(), await freePort()] as const));
  const members = ports.map(([, peer], i) => `n${i}=http://127.0.0.1:${peer}`).join(",");
  const nodes = ports.map(([client, peer], i): Node => {
    const args = [
      ...["--name", `n${i}`, "--data-dir", join(directory, timings.name, `n${i}`), "--log-level", "error"],
      ...[
        "--listen-client-urls",
        `http://127.0.0.1:${client}`,
        "--advertise-client-urls",
        `http://127.0.0.1:${client}`,
      ],
      ...[
        "--listen-peer-urls",
        `http://127.0.0.1:${peer}`,
        "--initial-advertise-peer-urls",
        `http://127.0.0.1:${peer}`,
      ],
      ...["--initial-cluster", members, "--initial-cluster-token", timings.name],
      ...["--heartbeat-interval", String(timings.heartbeatMs), "--election-timeout", String(timings.electionMs)],
    ];
    return { args, port: client, kv: new EtcdKv(client), process: spawnNode(`${timings.name} ${i}`, args) };
  });
  const spawned = await Promise.all(nodes.map((node) => node.process.spawned()));
  if (spawned.includes(false)) return undefined;
  const etcd = new Etcd(timings, nodes);
  await etcd.ready();
  return etcd;
}

/** Builds the Go client. Returns the reason if that is impossible. */
export function buildEtcdDriver(): Promise<string | undefined> {
  return promisify(execFile)("go", ["build", "-o", driverPath, "."], { cwd: join(import.meta.dirname, "etcd") }).then(
    () => undefined,
    (error: unknown) => `etcd's client needs Go and its modules: ${messageOf(error)}`,
  );
}

function spawnNode(name: string, args: readonly string[]): ServerProcess {
  const server = new ServerProcess(name, "etcd", args);
  server.stdout.resume();
  return server;
}

export class Etcd implements LoadedPeer {
  readonly system: string;
  readonly conditions: string;
  readonly #nodes: readonly Node[];
  #driver: Driver | undefined;
  #turn = 0;

  constructor(timings: EtcdTimings, nodes: readonly Node[]) {
    this.system = timings.name;
    this.conditions = `etcd, 3 nodes on loopback, fsync on, heartbeat ${timings.heartbeatMs} ms, election ${timings.electionMs} ms, puts`;
    this.#nodes = nodes;
  }

  /** Resolves when all nodes listen, one leads, and a write was acknowledged. */
  async ready(): Promise<void> {
    for (const node of this.#nodes) await untilListening(node.port);
    await (await this.#findLeader()).kv.put("warm", target);
  }

  /** Needs `buildEtcdDriver`. */
  async changes(change: Change, outstanding: number, seconds: number): Promise<LoadResult> {
    this.#driver ??= new Driver(driverPath, [`127.0.0.1:${(await this.#findLeader()).port}`]);
    return this.#driver.load(change, outstanding, seconds);
  }

  async failover(signal: "SIGKILL" | "SIGSTOP" = "SIGKILL"): Promise<FailoverResult> {
    const leader = await this.#findLeader();
    const others = this.#nodes.filter((node) => node !== leader);
    const write = (): Promise<void> => {
      const node = others[this.#turn++ % others.length] as Node;
      return node.kv.put(`/models/m${this.#turn % workload.models}@prod`, target);
    };
    const result = await measureFailover({ write, ...usualFailoverLoad }, () => leader.process.child.kill(signal));
    await leader.process.stop("SIGKILL");
    leader.process = spawnNode(leader.process.name, leader.args);
    await this.ready();
    return result;
  }

  async close(): Promise<void> {
    await this.#driver?.close();
    for (const node of this.#nodes) node.kv.close();
    await Promise.all(this.#nodes.map((node) => node.process.stop("SIGKILL")));
  }

  async #findLeader(): Promise<Node> {
    const deadline = performance.now() + 20_000;
    while (performance.now() < deadline) {
      for (const node of this.#nodes) {
        const metrics = await fetch(`http://127.0.0.1:${node.port}/metrics`).then(
          (response) => response.text(),
          () => "",
        );
        if (/^etcd_server_is_leader 1$/m.test(metrics)) return node;
      }
      await new Promise((done) => setTimeout(done, 50));
    }
    throw new Error(`${this.system}: no node leads after 20 s`);
  }
}

/**
 * Puts during a failover, hand-encoded over HTTP/2. They go to chosen nodes without backoff, so the time is that of the
 * servers alone.
 */
class EtcdKv {
  readonly #port: number;
  #session: ClientHttp2Session | undefined;

  constructor(port: number) {
    this.#port = port;
  }

  /** PutRequest { bytes key = 1; bytes value = 2; }. */
  put(key: string, value: Buffer): Promise<void> {
    return this.#call("/etcdserverpb.KV/Put", [...field(0x0a, Buffer.from(key)), ...field(0x12, value)]);
  }

  close(): void {
    this.#session?.destroy();
  }

  #call(path: string, fields: readonly Buffer[]): Promise<void> {
    const message = Buffer.concat([Buffer.alloc(5), ...fields]);
    message.writeUInt32BE(message.length - 5, 1);
    return new Promise((done, fail) => {
      const stream = this.#connected().request({
        ":method": "POST",
        ":path": path,
        "content-type": "application/grpc",
        te: "trailers",
      });
      const timer = setTimeout(() => stream.close(), requestTimeoutMs);
      let status: string | undefined;
      stream.on("trailers", (trailers) => {
        status = trailers["grpc-status"] as string | undefined;
      });
      stream.on("error", () => {});
      stream.once("close", () => {
        clearTimeout(timer);
        if (status === "0") done();
        else fail(new Error(`etcd on port ${this.#port}: ${path} ended with ${status ?? "no status"}`));
      });
      stream.resume();
      stream.end(message);
    });
  }

  #connected(): ClientHttp2Session {
    const current = this.#session;
    if (current !== undefined && !current.closed && !current.destroyed) return current;
    const session = connect(`http://127.0.0.1:${this.#port}`, { settings: { enablePush: false } });
    session.on("error", () => {});
    this.#session = session;
    return session;
  }
}

/** A field of protobuf's wire format; lengths below 16,384. */
function field(tag: number, bytes: Buffer): Buffer[] {
  const length =
    bytes.length < 128 ? Buffer.of(bytes.length) : Buffer.of((bytes.length & 127) | 128, bytes.length >> 7);
  return [Buffer.of(tag), length, bytes];
}
