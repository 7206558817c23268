/**
 * Alluxio 2.9.6 as a baseline: three masters with the embedded (Raft) journal, or with the one in a shared directory
 * and a ZooKeeper server, on loopback, defaults otherwise, driven by its own Java client (`alluxio/Driver.java`). Its
 * jars come from Maven Central into `.cache/` the first time; without Maven, a JDK or the network it is skipped with a
 * note.
 *
 * Alluxio has no aliases or links, so `alias` sets an extended attribute of the model's directory: one request and one
 * flush of the journal. `file` writes through a worker to a local directory, which Alluxio does not fsync.
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { access, mkdir, readdir, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { freePorts, ServerProcess } from "../../src/testing/processes/role-process.ts";
import { Driver } from "./driver.ts";
import { type Change, type FailoverResult, type LoadedPeer, type LoadResult, workload } from "./peer.ts";

const release = "2.9.6";
const sources = fileURLToPath(new URL("alluxio/", import.meta.url));
const library = fileURLToPath(new URL(`../../.cache/alluxio-${release}/`, import.meta.url));
const readyTimeoutMs = 120_000;
const failoverThreads = 8;

/** Packages that Alluxio accesses by reflection, which JDK 17 no longer opens by default. */
const opened = [
  ...["java.lang", "java.lang.invoke", "java.lang.reflect", "java.io", "java.net", "java.nio", "java.util"],
  ...["java.util.concurrent", "java.util.concurrent.atomic", "java.text", "java.time"],
  ...["sun.nio.ch", "sun.nio.fs", "jdk.internal.misc", "jdk.internal.ref"],
];
const javaOptions = [
  ...opened.flatMap((name) => ["--add-opens", `java.base/${name}=ALL-UNNAMED`]),
  ...["--add-exports", "java.base/jdk.internal.misc=ALL-UNNAMED"],
  "-Djava.net.preferIPv4Stack=true",
  `-Dlog4j2.configurationFile=${join(library, "log4j2.xml")}`,
  `-Dlog4j.configurationFile=${join(library, "log4j2.xml")}`,
  ...["-cp", `${join(library, "classes")}:${join(library, "jars")}/*`],
];

export type AlluxioJournal = "raft" | "zookeeper";

/** Undefined if Alluxio is unavailable; `note` then says why. */
export async function startAlluxio(
  directory: string,
  note: (text: string) => void,
  journalKind: AlluxioJournal = "raft",
): Promise<Alluxio | undefined> {
  const missing = await prepareLibrary(note);
  if (missing !== undefined) {
    note(`alluxio-${journalKind} skipped: ${missing}`);
    return undefined;
  }
  const home = join(directory, `alluxio-${journalKind}`);
  await mkdir(join(home, "store"), { recursive: true });
  const ports = await freePorts(9);
  const portsOf = (i: number): number[] => ports.slice(i * 3, i * 3 + 3);
  const addresses = (k: number): string => [0, 1, 2].map((i) => `127.0.0.1:${portsOf(i)[k]}`).join(",");
  const zookeeper = journalKind === "zookeeper" ? await startOwnZooKeeper(home) : undefined;
  const client =
    zookeeper === undefined
      ? [property("master.rpc.addresses", addresses(0))]
      : [property("zookeeper.enabled", "true"), property("zookeeper.address", `127.0.0.1:${zookeeper.port}`)];
  const masters: Master[] = [];
  for (const i of [0, 1, 2]) {
    const [rpc, web, journal] = portsOf(i);
    const place = join(home, `m${i}`);
    await mkdir(place, { recursive: true });
    const options = [
      ...client,
      ...["master.hostname", "master.bind.host", "master.web.hostname", "master.web.bind.host"].map((name) =>
        property(name, "127.0.0.1"),
      ),
      property("master.rpc.port", rpc),
      property("master.web.port", web),
      ...(zookeeper === undefined
        ? [
            property("master.embedded.journal.port", journal),
            property("master.embedded.journal.addresses", addresses(2)),
            property("master.journal.type", "EMBEDDED"),
            property("master.journal.folder", join(place, "journal")),
          ]
        : [property("master.journal.type", "UFS"), property("master.journal.folder", join(home, "journal"))]),
      property("master.metastore.dir", join(place, "metastore")),
      property("master.metastore", "HEAP"),
      property("master.mount.table.root.ufs", join(home, "store")),
      property("master.update.check.enabled", "false"),
      property("home", place),
      property("work.dir", place),
      property("logs.dir", join(place, "logs")),
      property("conf.dir", join(place, "conf")),
    ];
    masters.push({ options, rpc: rpc as number, process: undefined });
  }
  // The one in a shared directory is formatted once.
  for (const [i, master] of masters.entries()) {
    if (zookeeper !== undefined && i > 0) break;
    const format = java(`format ${i}`, ["-Xmx512m", ...master.options], "alluxio.cli.Format", ["master"]);
    const [code] = (await once(format.child, "exit")) as [number];
    if (code !== 0) throw new Error(`Alluxio's format ended with ${code}: ${format.log}`);
  }
  const alluxio = new Alluxio(masters, client, await workerOptions(join(home, "worker")), zookeeper?.process);
  try {
    await alluxio.start();
  } catch (error) {
    await alluxio.close();
    throw error;
  }
  return alluxio;
}

async function workerOptions(place: string): Promise<string[]> {
  const [rpc, web] = await freePorts(2);
  await mkdir(join(place, "cache"), { recursive: true });
  return [
    ...["hostname", "bind.host", "web.hostname", "web.bind.host"].map((name) =>
      property(`worker.${name}`, "127.0.0.1"),
    ),
    property("worker.rpc.port", rpc),
    property("worker.web.port", web),
    property("worker.tieredstore.level0.alias", "SSD"),
    property("worker.tieredstore.level0.dirs.path", join(place, "cache")),
    property("worker.tieredstore.level0.dirs.quota", "4GB"),
    ...["home", "work.dir", "logs.dir", "conf.dir"].map((name) => property(name, place)),
  ];
}

type Master = {
  readonly options: readonly string[];
  readonly rpc: number;
  process: ServerProcess | undefined;
};

export class Alluxio implements LoadedPeer {
  readonly system: "alluxio-raft" | "alluxio-zookeeper";
  readonly conditions: string;
  readonly #zookeeper: ServerProcess | undefined;
  readonly #masters: readonly Master[];
  readonly #driver: Driver;
  readonly #workerOptions: readonly string[];
  /** Started for the first file. */
  #worker: ServerProcess | undefined;

  constructor(
    masters: readonly Master[],
    clientOptions: readonly string[],
    workerOptions: readonly string[],
    zookeeper: ServerProcess | undefined,
  ) {
    this.system = zookeeper === undefined ? "alluxio-raft" : "alluxio-zookeeper";
    const journal =
      zookeeper === undefined
        ? "the embedded journal"
        : "the journal in a directory, which it never fsyncs, and one ZooKeeper server";
    this.conditions = `Alluxio ${release}, 3 masters with ${journal} on loopback, -Xmx2g, defaults, its Java client`;
    this.#zookeeper = zookeeper;
    this.#masters = masters;
    this.#driver = new Driver("java", [...javaOptions, "-Xmx2g", ...clientOptions, "Driver"]);
    this.#workerOptions = [...clientOptions, ...workerOptions];
  }

  /** Resolves when a master serves. */
  async start(): Promise<void> {
    for (const master of this.#masters) if (master.process === undefined) this.#spawn(master);
    await this.#leader();
    await this.#driver.ask(`prepare ${workload.models} ${workload.directories}`);
  }

  async changes(change: Change, outstanding: number, seconds: number): Promise<LoadResult> {
    if (change === "file" && this.#worker === undefined) {
      this.#worker = java("alluxio worker", ["-Xmx2g", ...this.#workerOptions], "alluxio.worker.AlluxioWorker", []);
      const workers = await this.#driver.ask(`workers ${readyTimeoutMs}`);
      if (workers === "0") throw new Error(`Alluxio's worker has not registered: ${this.#worker.log}`);
    }
    return this.#driver.load(change, outstanding, seconds);
  }

  async failover(): Promise<FailoverResult> {
    const leader = await this.#leader();
    const answer = await this.#driver.ask(`kill ${leader.process?.pid} ${failoverThreads} ${workload.models}`);
    const [ms = 0, failed = 0] = answer.split(" ").map(Number);
    await leader.process?.stop("SIGKILL");
    this.#spawn(leader);
    // It has to be back in the quorum before the next one may die.
    await new Promise((done) => setTimeout(done, 15_000));
    return { ms, failed };
  }

  async close(): Promise<void> {
    await this.#driver.close();
    const processes = this.#processes();
    await Promise.all(processes.map((process) => process.stop("SIGKILL")));
  }

  #processes(): ServerProcess[] {
    const all = [...this.#masters.map(({ process }) => process), this.#worker, this.#zookeeper];
    return all.flatMap((process) => (process === undefined ? [] : [process]));
  }

  async #leader(): Promise<Master> {
    const deadline = performance.now() + readyTimeoutMs;
    while (performance.now() < deadline) {
      const address = await this.#driver.ask("leader");
      const leader = this.#masters.find((master) => address.endsWith(`:${master.rpc}`));
      if (leader !== undefined) return leader;
      const dead = this.#masters.find(({ process }) => process?.hasExited === true);
      if (dead !== undefined) throw new Error(`an Alluxio master ended: ${dead.process?.log}`);
    }
    throw new Error(`no Alluxio master serves after ${readyTimeoutMs} ms`);
  }

  #spawn(master: Master): void {
    master.process = java("alluxio master", ["-Xmx2g", ...master.options], "alluxio.master.AlluxioMaster", []);
  }
}

function property(name: string, value: string | number | undefined): string {
  return `-Dalluxio.${name}=${value}`;
}

function java(name: string, options: readonly string[], main: string, args: readonly string[]): ServerProcess {
  const process = new ServerProcess(name, "java", [...javaOptions, ...options, main, ...args]);
  process.stdout.resume();
  return process;
}

/** The server that Alluxio itself depends on, alone, as its documentation starts it. */
async function startOwnZooKeeper(home: string): Promise<{ readonly port: number; readonly process: ServerProcess }> {
  const [port] = await freePorts(1);
  const data = join(home, "zookeeper");
  await mkdir(data, { recursive: true });
  const lines = ["tickTime=2000", `dataDir=${data}`, `clientPort=${port}`, "clientPortAddress=127.0.0.1"];
  await writeFile(join(data, "zoo.cfg"), `${[...lines, "maxClientCnxns=0", "admin.enableServer=false"].join("\n")}\n`);
  const main = "org.apache.zookeeper.server.ZooKeeperServerMain";
  return { port: port as number, process: java("zookeeper of alluxio", ["-Xmx512m"], main, [join(data, "zoo.cfg")]) };
}

/** Fetches the jars once, and compiles the driver. Returns the reason if that is impossible. */
export async function prepareLibrary(note: (text: string) => void): Promise<string | undefined> {
  const jars = join(library, "jars");
  if (!(await exists(jars))) {
    note("fetching Alluxio's jars from Maven Central, once");
    const incoming = join(library, "incoming");
    await rm(incoming, { recursive: true, force: true });
    const failure = await runs("mvn", [
      ...["-q", "-B", "-f", join(sources, "pom.xml"), "dependency:copy-dependencies"],
      ...[`-DoutputDirectory=${incoming}`, "-DincludeScope=runtime"],
    ]);
    if (failure !== undefined) return failure;
    // Maven delivers two bindings of the logging interface, and Alluxio is configured through the other one.
    for (const name of await readdir(incoming)) {
      if (/^slf4j-(reload4j|log4j12)-/.test(name)) await rm(join(incoming, name));
    }
    await rename(incoming, jars);
  }
  await writeFile(
    join(library, "log4j2.xml"),
    '<Configuration status="ERROR"><Appenders><Console name="C" target="SYSTEM_ERR"/></Appenders><Loggers><Root level="error"><AppenderRef ref="C"/></Root></Loggers></Configuration>\n',
  );
  return runs("javac", [
    ...["-nowarn", "-proc:none", "-cp", `${jars}/*`, "-d", join(library, "classes"), join(sources, "Driver.java")],
  ]);
}

async function runs(command: string, args: readonly string[]): Promise<string | undefined> {
  const child = spawn(command, args, { stdio: ["ignore", "ignore", "pipe"] });
  let log = "";
  child.stderr.on("data", (chunk: Buffer) => {
    log = (log + chunk.toString()).slice(-500);
  });
  return new Promise((done) => {
    child.once("error", (error) => done(`cannot run ${command}: ${error.message}`));
    child.once("close", (code) => done(code === 0 ? undefined : `${command} ended with ${code}: ${log}`));
  });
}

function exists(path: string): Promise<boolean> {
  return access(path).then(
    () => true,
    () => false,
  );
}
