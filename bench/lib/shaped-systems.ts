/** The systems in the distribution benchmark: Headpond's workers, one curl per node, and BitTorrent. */

import { createHash, randomFillSync } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { ShapedCluster, until } from "../../src/testing/processes/shaped-cluster.ts";
import { ShapedOrigin } from "../../src/testing/processes/shaped-origin.ts";
import { cpuSeconds, linesUntilEnd, residentBytes } from "./processes.ts";
import type { Publisher, ShapedCase, ShapedResult } from "./shaped-case.ts";
import { preparePublish, publish } from "./shaped-publish.ts";
import { digestOf, layOut, nodesOf, Timed } from "./shaped-timing.ts";

const loadTimeoutMs = 300_000;
const backAfterMs = 2000;
/** Workers receive prices with a heartbeat. */
const pricesKnownMs = 2500;
const torrentPort = 6881;
const python = process.env["SHAPED_PYTHON"] ?? "python3";

export async function runHeadpond(given: ShapedCase, directory: string): Promise<ShapedResult> {
  const { nodeBytesPerSecond, originBytesPerSecond, fileBytes, regionLinkBytesPerSecond, warmBytes } = given;
  const cluster = await ShapedCluster.start({
    directory,
    workers: nodesOf(given),
    origin: { bytesPerSecond: originBytesPerSecond, fileBytes: [fileBytes, ...(warmBytes ? [warmBytes] : [])] },
    ...(regionLinkBytesPerSecond === undefined ? {} : { regionLinkBytesPerSecond }),
    linkBytesPerSecond: nodeBytesPerSecond,
    originBytesPerSecond,
    mountOptions: {
      ...(given.publisher === undefined ? {} : { sync: given.publisher === "hook" ? "1h" : "1s" }),
      ...(given.together === true ? { place: "shaped/origin" } : {}),
    },
  });
  try {
    if (given.together === true) {
      await cluster.client.prices.change({ set: [{ from: "*", to: "*", dollarsPerGb: 0.02 }] });
      await sleep(pricesKnownMs);
    }
    if (given.publisher !== undefined) return await publishOne(cluster, given, given.publisher, directory);
    return given.readers === undefined ? await load(cluster, given) : await readAtOnce(cluster, given, given.readers);
  } finally {
    await cluster.close();
  }
}

async function load(cluster: ShapedCluster, given: ShapedCase): Promise<ShapedResult> {
  const [file, warm] = await cluster.files();
  if (file === undefined) throw new Error("the origin has no file");
  if (warm !== undefined) await (await cluster.client.load(warm.path, { to: "all" })).done();
  await cluster.client.stat(file.path);
  const sentBefore = (await cluster.origin.count()).payloadBytes;
  const sent = async (): Promise<number> => (await cluster.origin.count()).payloadBytes - sentBefore;
  await cluster.origin.pace(given.connection);
  const names = cluster.workerNames;
  const killed = given.kill === true ? names[Math.floor(names.length / 2)] : undefined;
  const slow = given.slowBytesPerSecond === undefined ? undefined : names.at(-1);
  const cutRegion = given.cutSeconds === undefined ? undefined : given.regions;
  const isCut = (name: string): boolean => nodesOf(given)[names.indexOf(name)]?.region === cutRegion;
  const counted = names.filter((name) => name !== killed && name !== slow && !isCut(name));
  const cpuOf = (): number[] => counted.map((name) => cpuSeconds(cluster.worker(name).process));
  const cpuBegan = cpuOf();
  const timed = await Timed.start(cluster.network, given);
  const job = await cluster.client.load(file.path, { to: "all" });
  if (killed !== undefined || cutRegion !== undefined) {
    await until("half of the bytes", loadTimeoutMs, async () => {
      return (await sent()) >= given.fileBytes / 2;
    });
  }
  if (cutRegion !== undefined) {
    cluster.network.cutRegion(cutRegion);
    await sleep(1000 * (given.cutSeconds ?? 0));
    cluster.network.heal();
  }
  if (killed !== undefined) {
    await cluster.killWorker(killed);
    await sleep(backAfterMs);
    await cluster.startWorker(killed);
  }
  await until("complete copies", loadTimeoutMs, async () => {
    const { workers, state, failed } = await cluster.client.job(job.id);
    if (failed.length > 0 || state === "failed") throw new Error(`the load failed: ${JSON.stringify(failed)}`);
    // Traffic into a region is counted once all of it has arrived.
    const awaited = cutRegion === undefined ? counted : names;
    return awaited.every((name) => workers.find(({ worker }) => worker === name)?.ready === true);
  });
  const links = timed.links;
  const cpuEnded = cpuOf();
  const memoryBytes = counted.map((name) => residentBytes(cluster.worker(name).process));
  const payloadBytes = await sent();
  const { workers } = await cluster.client.job(job.id);
  const seconds = names.map((name) => {
    const readyMs = workers.find(({ worker }) => worker === name)?.readyMs;
    return readyMs === undefined || !counted.includes(name) ? null : (readyMs - timed.beganMs) / 1000;
  });
  for (const name of names) cluster.network.unshape(name);
  const done = await job.done();
  if (done.state !== "succeeded") throw new Error(`the load ended as ${done.state}: ${JSON.stringify(done.failed)}`);
  return {
    seconds,
    originBytes: given.slowBytesPerSecond === undefined ? await sent() : payloadBytes,
    ...links,
    cpuSeconds: cpuEnded.map((cpu, index) => cpu - (cpuBegan[index] ?? 0)),
    memoryBytes,
    wrong: await cluster.wrongCopies(names),
  };
}

async function publishOne(
  cluster: ShapedCluster,
  given: ShapedCase,
  publisher: Publisher,
  directory: string,
): Promise<ShapedResult> {
  await preparePublish(cluster, directory, publisher);
  const names = cluster.workerNames;
  const timed = await Timed.start(cluster.network, given);
  const { beganMs, path, sha256, readyMs, noticedMs, originBytes } = await publish(cluster, { ...given, publisher });
  const { links } = timed;
  for (const name of names) cluster.network.unshape(name);
  const { descriptor } = await cluster.client.open(path);
  const wrong: string[] = [];
  for (const name of names) if ((await cluster.digestOf(name, descriptor)) !== sha256) wrong.push(`${path} on ${name}`);
  const seconds = names.map((name) => {
    const ms = readyMs.get(name);
    return ms === undefined ? null : (ms - beganMs) / 1000;
  });
  const noticedSeconds = (noticedMs - beganMs) / 1000;
  return { seconds, noticedSeconds, originBytes, ...links, cpuSeconds: [], wrong };
}

/** Concurrent readers on each worker's own host, as in a fleet that starts a model without a load. */
async function readAtOnce(cluster: ShapedCluster, given: ShapedCase, readers: number): Promise<ShapedResult> {
  const [descriptor, warm] = await cluster.descriptors();
  const [file, warmFile] = await cluster.files();
  if (descriptor === undefined || file === undefined) throw new Error("the origin has no file");
  const names = cluster.workerNames;
  if (warm !== undefined && warmFile !== undefined) {
    await Promise.all(names.map((name) => readOn(cluster, name, warm.id, 1, warmFile.file.sha256)));
  }
  const sentBefore = (await cluster.origin.count()).payloadBytes;
  const cpuOf = (): number[] => names.map((name) => cpuSeconds(cluster.worker(name).process));
  const cpuBegan = cpuOf();
  const timed = await Timed.start(cluster.network, given);
  const done = await Promise.all(names.map((name) => readOn(cluster, name, descriptor.id, readers, file.file.sha256)));
  const links = timed.links;
  return {
    seconds: done.flatMap(({ seconds }, index) =>
      given.slowBytesPerSecond !== undefined && index === done.length - 1 ? seconds.map(() => null) : seconds,
    ),
    originBytes: (await cluster.origin.count()).payloadBytes - sentBefore,
    ...links,
    cpuSeconds: cpuOf().map((cpu, index) => cpu - (cpuBegan[index] ?? 0)),
    wrong: done.flatMap(({ wrong }) => Array.from({ length: wrong }, () => "a reader")),
  };
}

async function readOn(
  cluster: ShapedCluster,
  name: string,
  id: string,
  readers: number,
  sha256: string,
): Promise<{ readonly seconds: number[]; readonly wrong: number }> {
  const script = fileURLToPath(new URL("shaped-readers.ts", import.meta.url));
  const words = [...cluster.network.prefix(name), process.execPath, script];
  const data = cluster.worker(name).ready.endpoints["data"] ?? `${cluster.network.address(name)}:7080`;
  const args = [...words.slice(1), `http://${data}/v1/files/${id}`, String(readers), sha256];
  const [line] = await linesUntilEnd(new ServerProcess(`readers on ${name}`, words[0] as string, args));
  return JSON.parse(line ?? "{}") as { seconds: number[]; wrong: number };
}

/** Each node fetches for itself with curl. */
export async function runDirect(given: ShapedCase, directory: string): Promise<ShapedResult> {
  const { network, names } = layOut(given);
  mkdirSync(directory, { recursive: true });
  const origin = await ShapedOrigin.start({
    address: network.address("origin"),
    prefix: network.prefix("origin"),
    fileBytes: [given.fileBytes],
  });
  try {
    const [file] = await origin.files();
    const timed = await Timed.start(network, given);
    const seconds = await Promise.all(
      names.map(async (name) => {
        const words = [
          ...network.prefix(name),
          "curl",
          "-sSf",
          "-o",
          join(directory, name),
          `${origin.url}${file?.name}`,
        ];
        await linesUntilEnd(new ServerProcess(name, words[0] as string, words.slice(1)));
        return (Date.now() - timed.beganMs) / 1000;
      }),
    );
    const links = timed.links;
    const wrong: string[] = [];
    for (const name of names) if ((await digestOf(join(directory, name))) !== file?.sha256) wrong.push(name);
    return { seconds, originBytes: (await origin.count()).payloadBytes, ...links, cpuSeconds: [], wrong };
  } finally {
    await origin.stop();
  }
}

/** One seed at the origin; all other nodes download and share. */
export async function runBitTorrent(given: ShapedCase, directory: string): Promise<ShapedResult> {
  const { network, names } = layOut(given);
  const seeded = join(directory, "origin");
  mkdirSync(seeded, { recursive: true });
  const bytes = Buffer.alloc(given.fileBytes);
  randomFillSync(bytes);
  writeFileSync(join(seeded, "model"), bytes);
  const torrent = join(directory, "model.torrent");
  const script = fileURLToPath(new URL("torrent-node.py", import.meta.url));
  await linesUntilEnd(new ServerProcess("torrent", python, [script, "make", join(seeded, "model"), torrent]));
  const addresses = ["origin", ...names].map((name) => network.address(name));
  const nodes = ["origin", ...names].map((name, index) => {
    const own = join(directory, name);
    mkdirSync(own, { recursive: true });
    const seed = given.system === "super-seeding" ? "super-seed" : "seed";
    const role = index === 0 ? seed : "fetch";
    // One node of each pair dials the other.
    const peers = addresses.slice(0, index);
    const words = [
      ...network.prefix(name),
      python,
      script,
      role,
      torrent,
      own,
      network.address(name),
      torrentPort,
      ...peers,
    ];
    return new TorrentNode(name, words.map(String));
  });
  try {
    await Promise.all(nodes.map((node) => node.event("listening")));
    const cpuBegan = nodes.slice(1).map(({ process }) => cpuSeconds(process));
    const timed = await Timed.start(network, given);
    for (const node of nodes) node.go();
    const ends = await Promise.all(nodes.slice(1).map((node) => node.event("done")));
    const links = timed.links;
    const cpu = nodes.slice(1).map(({ process }, index) => cpuSeconds(process) - (cpuBegan[index] ?? 0));
    const sent = await (nodes[0] as TorrentNode).end();
    const sha256 = createHash("sha256").update(bytes).digest("hex");
    const wrong: string[] = [];
    for (const name of names) if ((await digestOf(join(directory, name, "model"))) !== sha256) wrong.push(name);
    return {
      seconds: ends.map(({ atMs = 0 }) => (atMs - timed.beganMs) / 1000),
      originBytes: sent.sentPayloadBytes ?? 0,
      ...links,
      cpuSeconds: cpu,
      wrong,
    };
  } finally {
    for (const { process } of nodes) await process.stop("SIGKILL");
  }
}

type TorrentEvent = { readonly event: string; readonly atMs?: number; readonly sentPayloadBytes?: number };

class TorrentNode {
  readonly process: ServerProcess;
  readonly #events: TorrentEvent[] = [];
  #wake = Promise.withResolvers<void>();

  constructor(name: string, [command = "", ...words]: readonly string[]) {
    this.process = new ServerProcess(name, command, words, process.env, { standardInput: true });
    createInterface({ input: this.process.stdout })
      .on("line", (line) => {
        this.#events.push(JSON.parse(line) as TorrentEvent);
        this.#notify();
      })
      .on("close", () => this.#notify());
  }

  go(): void {
    this.process.child.stdin?.write("go\n");
  }

  end(): Promise<TorrentEvent> {
    this.process.child.stdin?.end();
    return this.event("end");
  }

  async event(name: string): Promise<TorrentEvent> {
    for (;;) {
      const found = this.#events.find(({ event }) => event === name);
      if (found !== undefined) return found;
      if (this.process.hasExited) throw new Error(`${this.process.name} ended:\n${this.process.log}`);
      await this.#wake.promise;
    }
  }

  #notify(): void {
    this.#wake.resolve();
    this.#wake = Promise.withResolvers();
  }
}
