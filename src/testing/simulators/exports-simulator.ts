/**
 * Runs a worker's cache and exports from a seed, through starts, new versions, uploads, alias moves, evictions, lost
 * files, hung and failed drives, kills and power cuts. It judges by what a program reads through each name, lease and
 * volume, after each step, rename and truncation. When the faults have ended, every model must start, and nothing may be left behind.
 */

import assert from "node:assert/strict";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { findLayers } from "../../kubernetes/csi/model-layers.ts";
import { MemoryDirectory, MemoryFileNode, type MemoryNode } from "../memory/memory-disk-tree.ts";
import { fileSystemOf, MemoryLinks } from "../memory/memory-links.ts";
import {
  contentOf,
  driveBytes,
  ExportsNode,
  limits,
  type Machine,
  makeVersion,
  type Product,
  type Version,
} from "./exports-node.ts";

type Engine = {
  readonly key: string;
  readonly version: Version;
  readonly directory: string;
  /** Its files as it has opened them, unless it closes them after reading. */
  readonly mapped: ReadonlyMap<FileDescriptor, MemoryNode>;
  /** What its container finds under a name, if it has a volume. */
  readonly volume: ((name: string) => MemoryNode | undefined) | undefined;
  /** A drive has refused writes, so it may lose files. It must still read no wrong byte. */
  mayFail: boolean;
};

/** `spreads`: new versions may share files with others, be uploaded through the worker, or be loaded onto any drives. */
export type Profile = { readonly drives: readonly string[]; readonly spreads: boolean };

export const plainProfile: Profile = { drives: ["/a", "/b"], spreads: false };
const profiles = [plainProfile, { ...plainProfile, spreads: true }, { drives: ["/a", "/b", "/c"], spreads: true }];

const models = ["/models/org/x", "/models/org/y"] as Path[];
const steps = 40;
/** More versions than two drives hold. */
const sharingSteps = 14;
const weights = ["1.bin", "2.bin"];

/** One history. By default the seed also selects the profile. */
export async function simulateExports(product: Product, seed: number, profile = profiles[seed % profiles.length]) {
  const simulator = new ExportsSimulator(product, seed, profile);
  const violation = await simulator.run().then(
    () => undefined,
    (error: Error) => `${error.message}\n${simulator.history.join("\n")}`,
  );
  return { ticks: steps, violation, counts: simulator.counts };
}

export class ExportsSimulator {
  readonly machine: Machine;
  readonly history: string[] = [];
  readonly counts = { volumes: 0, "volumes on several drives": 0 };
  node: ExportsNode;
  readonly #spreads: boolean;
  readonly #engines = new Set<Engine>();
  readonly #keys = new Set<string>();
  /** The directories that each version was leased in. */
  readonly #directories = new Map<Version, Set<string>>();
  #keyCount = 0;
  /** A second hang of a drive may end before the first, whose requests then go on waiting. */
  #lastHangEndMs = 0;
  #violation: string | undefined;

  constructor(product: Product, seed: number, { drives, spreads } = plainProfile) {
    this.#spreads = spreads;
    const disk = new MemoryLinks();
    disk.openFiles = () => [...this.#engines].flatMap(({ mapped }) => [...mapped.values()]);
    this.machine = {
      product,
      disk,
      drives,
      random: new Random(seed),
      hungUntilMs: new Map(),
      brokenUntilMs: new Map(),
      versions: models.map((path, number) => makeVersion(path, number)),
      aliases: new Map(),
      mastersAwayUntilMs: 0,
      boot: { id: "first", atMs: 0 },
      onChange: () => this.#check(),
    };
    this.node = new ExportsNode(this.machine, 1e12);
  }

  /** Throws at the first violation. */
  async run(): Promise<void> {
    const { random } = this.machine;
    await this.finish("the worker's start", this.node.open());
    for (let step = 0; step < steps; step++) {
      const [name, act] = random.pick(Object.entries(this.#actions()));
      this.history.push(`${this.node.clock.wallMs() - 1e12} ${name}`);
      await act();
      await this.pass(random.pick([0, 5, 100, 500, 500, 3000, 12_000]));
    }
    await this.settle();
    if (this.#spreads) await this.#shareFiles();
  }

  async pass(durationMs: number): Promise<void> {
    await this.node.clock.advance(durationMs);
    this.#check();
    if (this.#violation !== undefined) assert.fail(this.#violation);
  }

  /** Lets time pass until the work has ended. */
  async finish<T>(what: string, work: Promise<T>, withinMs = 200_000): Promise<T> {
    const ended = { is: false };
    void Promise.allSettled([work]).then(() => (ended.is = true));
    for (let ms = 0; ms < withinMs && !ended.is; ms += 100) await this.pass(100);
    assert.ok(ended.is, `${what} does not end`);
    return work;
  }

  /** Loads and leases as a client does, and then runs an engine. */
  async start(version: Version, { isLong = false, waitsFirst = false, maps = true } = {}): Promise<Engine> {
    const { node } = this;
    const { disk, brokenUntilMs } = this.machine;
    const key = `key ${this.#keyCount++}`;
    const terms = {
      key,
      holder: key,
      kind: isLong ? "timed" : "permanent",
      durationMs: 86_400_000,
      endsWithBoot: !isLong,
    } as const;
    this.#keys.add(key);
    let directory: string | undefined;
    let volume: Engine["volume"];
    for (let attempt = 1; directory === undefined; attempt++) {
      try {
        await node.load(version);
        const { path, version: commit } = version;
        // As `awaitExport` and then `leases.acquire` do.
        if (waitsFirst) await node.files.awaitExport(path, "", commit);
        const shown = node.files.shown().find((each) => each.commit === commit);
        const wanted = waitsFirst ? { directory: shown?.directory } : { version: commit };
        const lease = await node.files.lease({ ...terms, path, ...wanted });
        this.#directories.getOrInsertComputed(version, () => new Set()).add(lease.directory);
        if (!isLong) volume = await this.#mount(lease.directory);
        ({ directory } = lease);
      } catch (error) {
        if (attempt === 12) throw error;
        await node.clock.sleep(250);
      }
    }
    const mapped = new Map<FileDescriptor, MemoryNode>();
    for (const [name, file] of version.files) {
      const found = disk.nodeAt(disk.resolve(`${directory}/${name}`));
      if (maps && found !== undefined) mapped.set(file, found);
      if (isLong && found instanceof MemoryFileNode && !found.isSynced)
        this.#violation ??= `a long lease has the unsynced ${directory}/${name}`;
    }
    const mayFail = [...brokenUntilMs.values()].some((untilMs) => untilMs + 5000 > node.clock.wallMs());
    const engine = { key, version, directory, mapped, volume, mayFail };
    this.#engines.add(engine);
    this.history.push(`${node.clock.wallMs() - 1e12} ${key} has ${directory}`);
    return engine;
  }

  async stop(key: string): Promise<void> {
    for (const engine of this.#engines) if (engine.key === key) this.#engines.delete(engine);
    await this.node.files.leases.release(key);
    // With a fault on each drive, the end of a lease cannot be stored.
    if (this.node.cache.directories.some(({ path, isUsable }) => isUsable && !this.#hasFault(path)))
      this.#keys.delete(key);
  }

  async restart(how: "kill" | "power cut"): Promise<void> {
    const { machine } = this;
    await this.pass(0);
    const atMs = this.node.clock.wallMs() + 1;
    machine.hungUntilMs.clear();
    this.#lastHangEndMs = 0;
    machine.brokenUntilMs.clear();
    if (how === "power cut") {
      this.#engines.clear();
      machine.disk.crash(machine);
      machine.boot = { id: `boot-${atMs}`, atMs };
    }
    this.#check();
    this.node = new ExportsNode(machine, atMs);
    await this.finish("the worker's start", this.node.open());
    for (const { directory, holder } of this.node.files.leases.all) {
      assert.ok(this.#keys.has(holder), `the ended lease of ${holder} has returned`);
      this.#checkDirectory(directory, "a lease after a restart", { mayLack: true, isDurable: false });
    }
  }

  /** Ends the faults and the engines. */
  async settle(): Promise<void> {
    const { versions, aliases, disk, drives, hungUntilMs, brokenUntilMs } = this.machine;
    const { cache, clock } = this.node;
    const stopAll = () => this.finish("a release", Promise.all(Array.from(this.#keys, (key) => this.stop(key))));
    const endMs = Math.max(clock.wallMs(), this.#lastHangEndMs, ...hungUntilMs.values(), ...brokenUntilMs.values());
    await this.pass(endMs - clock.wallMs() + 20_000);
    for (let i = 0; i < 33 && !cache.directories.every(({ isUsable }) => isUsable); i++) await this.pass(10_000);
    assert.equal(
      cache.usage().capacityBytes,
      drives.length * driveBytes,
      `capacity is missing: ${cache.problems().join()}`,
    );
    await stopAll();
    await this.pass(limits.checkMs);
    for (const path of models) {
      const latest = versions.findLast((each) => each.path === path) ?? assert.fail();
      const expected = new Map([[path.slice("/models".length), latest]]);
      const aliased = aliases.get(path);
      if (aliased !== undefined) expected.set(`${path.slice("/models".length)}@prod`, aliased);
      for (const [name, version] of expected) {
        const { directory } = await this.finish(`the last start of ${name}`, this.start(version));
        await this.pass(5000);
        const links = drives.map((drive) => `${drive}/files${name}`).filter((link) => disk.nodeAt(link) !== undefined);
        assert.deepEqual(
          links.map((link) => disk.resolve(link)),
          [directory],
          `${name} does not lead to its version`,
        );
      }
    }
    await stopAll();
    await this.finish("free", cache.free(Array.from(cache.list(), ({ id }) => id)));
    await this.#requireEmpty();
  }

  /** Loads and drops versions with common files, without faults. Dropping one must leave every other whole. */
  async #shareFiles(): Promise<void> {
    const { random, versions } = this.machine;
    const isWhole = ({ files }: Version) => [...files.values()].every(({ id }) => this.node.cache.get(id)?.isComplete);
    const all: Version[] = [];
    let cached: Version[] = [];
    const drop = async (version: Version): Promise<void> => {
      this.history.push(`drop ${version.path}`);
      await this.finish("a drop", this.node.drop(version));
      cached = cached.filter((each) => each !== version);
      for (const each of cached) assert.ok(isWhole(each), `${each.path} has left with ${version.path}`);
    };
    for (let step = 0; step < sharingSteps; step++) {
      const shared = [...(all.length === 0 ? [] : random.pick(all).files)].filter(
        ([name]) => name === random.pick(weights),
      );
      const version = makeVersion(`/models/org/z/v${step}` as Path, versions.length, new Map(shared));
      versions.push(version);
      all.push(version);
      const last = cached.at(-1);
      this.history.push(`load ${version.path}: ${Array.from(version.files.values(), ({ id }) => id).join()}`);
      await this.finish("a load", this.node.load(version));
      assert.ok(last === undefined || isWhole(last), `${last?.path} was used last, and has been evicted`);
      cached = [...cached.filter(isWhole), version];
      if (random.chance(0.15)) await drop(random.pick(cached));
      if (!random.chance(0.1)) continue;
      this.history.push("restart");
      await this.pass(12_000);
      await this.restart("kill");
      await this.pass(3000);
    }
    for (const version of all) await drop(version);
    await this.#requireEmpty();
  }

  /** A file that was being linked is freed at a later sweep. */
  async #requireEmpty(): Promise<void> {
    await this.pass(90_000);
    const { disk, drives } = this.machine;
    const { cache, files } = this.node;
    const left = drives
      .flatMap((drive) => disk.walk(drive))
      .filter(([path]) => /\.(bin|data)$|leases\/.*json$/.test(path));
    assert.deepEqual(
      [left.map(([path]) => path), files.problems(), cache.usage().reservedBytes],
      [[], [], 0],
      "something is left behind",
    );
  }

  #actions(): Record<string, () => unknown> {
    const { machine, node } = this;
    const { random, versions, aliases, disk, drives } = machine;
    const engine = random.pick([undefined, ...this.#engines]);
    const version = (random.chance(0.5) ? engine?.version : undefined) ?? random.pick(versions.slice(-4));
    const isAnyDrive = engine === undefined || (this.#spreads && random.chance(0.5));
    const drive = isAnyDrive ? random.pick(drives) : fileSystemOf(engine.directory);
    const inSeconds = (min: number, max: number): number => node.clock.wallMs() + 1000 * random.between(min, max);
    // They may fail during a fault, or for lack of space.
    const begin = (work: Promise<unknown>): void => void work.catch(() => {});
    const start = (): void =>
      begin(
        this.start(version, { isLong: random.chance(0.2), waitsFirst: random.chance(0.2), maps: random.chance(0.7) }),
      );
    const number = Number(version.version);
    const faults = {
      [`hang ${drive}`]: () => {
        const untilMs = inSeconds(10, 120);
        machine.hungUntilMs.set(drive, untilMs);
        this.#lastHangEndMs = Math.max(this.#lastHangEndMs, untilMs);
      },
      [`break ${drive}`]: () => {
        machine.brokenUntilMs.set(drive, inSeconds(1, 40));
        for (const each of this.#engines) each.mayFail = true;
      },
      [`fail ${drive}`]: () => node.cache.directories.find(({ path }) => path === drive)?.fail(new Error("a fault")),
      [`lose a file of ${number}`]: () => {
        const file = node.cache.get(
          version.files.get(this.#spreads ? random.pick(weights) : "1.bin")?.id ?? assert.fail(),
        );
        if (file?.isComplete === true)
          begin(
            disk
              .unlink(file.dataPath)
              .then(() => file.inspect())
              .then(start),
          );
      },
      "masters away": () => (machine.mastersAwayUntilMs = inSeconds(1, 10)),
      kill: () => this.restart("kill"),
      "power cut": () => this.restart("power cut"),
    };
    if (random.chance(0.25)) return faults;
    return {
      [`start ${number}`]: start,
      [`start ${number} twice`]: () => [start(), start()],
      [`load ${number}`]: () => begin(node.load(version)),
      [`stop ${engine?.key}`]: () => engine && begin(this.stop(engine.key)),
      [`free ${number}`]: () => begin(node.cache.free(Array.from(version.files.values(), ({ id }) => id))),
      publish: () => versions.push(makeVersion(version.path, versions.length)),
      ...(this.#spreads && {
        [`publish with files of ${number}`]: () => {
          const shared = new Map([...version.files].filter(() => random.chance(0.5)));
          versions.push(makeVersion(random.pick(models), versions.length, shared));
        },
        // As reads of single files do.
        [`scatter ${number}`]: () => {
          const homes = Array.from(
            version.files.values(),
            ({ id }) => [id, random.pick(node.cache.directories)] as const,
          );
          begin(node.load(version, new Map(homes)).then(start));
        },
        upload: () => {
          const uploaded = makeVersion(version.path, versions.length);
          versions.push(uploaded);
          begin(node.upload(uploaded).then(() => this.start(uploaded)));
        },
      }),
      [`alias ${number}`]: () => {
        aliases.set(version.path, version);
        node.files.noteAliases({ tag: String(this.history.length) });
      },
    };
  }

  /** A mount keeps its directories, whatever happens to their paths. A symbolic link in it leads nowhere. */
  async #mount(directory: string): Promise<Engine["volume"]> {
    const { disk } = this.machine;
    const { layers, files } = await findLayers(directory, { disk, links: disk });
    const roots = layers.map((layer) => disk.nodeAt(layer));
    const hidden = [...files].filter(([, { isHidden }]) => isHidden);
    const covers = new Map(hidden.map(([name, { layer }]) => [name, disk.nodeAt(`${layer}/${name}`)]));
    this.counts.volumes++;
    if (layers.length > 1) this.counts["volumes on several drives"]++;
    return (name) =>
      covers.get(name) ?? roots.flatMap((root) => (root instanceof MemoryDirectory && root.entries.get(name)) || [])[0];
  }

  #hasFault(drive: string): boolean {
    const { brokenUntilMs, hungUntilMs } = this.machine;
    return Math.max(brokenUntilMs.get(drive) ?? 0, hungUntilMs.get(drive) ?? 0) + 1000 > this.node.clock.wallMs();
  }

  #check(): void {
    const { disk, drives } = this.machine;
    for (const folder of drives.flatMap((drive) => [`${drive}/files/org`, `${drive}/files/.hub`])) {
      for (const [path] of disk.walk(folder)) {
        const directory = disk.resolve(path);
        if (directory !== path) this.#checkDirectory(directory, `the name ${path}`, { mayLack: true, isDurable: true });
      }
    }
    for (const { key, version, directory, mapped, volume, mayFail } of this.#engines) {
      this.#checkDirectory(directory, `the engine of ${key}`, { mayLack: mayFail, isDurable: false });
      // If no drive is left for a further directory, a leased one gets a link that its volume cannot follow.
      const mayLack = mayFail || (this.#directories.get(version)?.size ?? 0) > 1;
      for (const [name, file] of version.files) {
        const found = volume && read(volume(name), file);
        if (found === "wrong bytes" || (found === "nothing" && !mayLack))
          this.#violation ??= `the engine of ${key} finds ${found} as ${name} in its volume`;
      }
      for (const [file, node] of mapped) {
        const found = read(node, file);
        if (found === "wrong bytes" || (found === "nothing" && !mayFail))
          this.#violation ??= `the engine of ${key} has ${found} in its mapping`;
      }
    }
  }

  #checkDirectory(
    directory: string,
    reader: string,
    { mayLack, isDurable }: Record<"mayLack" | "isDurable", boolean>,
  ): void {
    const { disk, versions } = this.machine;
    for (const [name, file] of versions[Number(directory.slice(-40))]?.files ?? assert.fail(directory)) {
      const node = disk.nodeAt(disk.resolve(`${directory}/${name}`));
      const found = read(node, file);
      const isUnsynced = isDurable && found === "right" && node instanceof MemoryFileNode && !node.isSynced;
      if (found === "wrong bytes" || (found === "nothing" && !mayLack) || isUnsynced)
        this.#violation ??= `${reader} finds ${isUnsynced ? "unsynced bytes" : found} in ${directory}/${name}`;
    }
  }
}

function read(node: MemoryNode | undefined, file: FileDescriptor): "right" | "nothing" | "wrong bytes" {
  if (!(node instanceof MemoryFileNode) || node.content.sizeBytes === 0) return "nothing";
  const bytes = Buffer.alloc(node.content.sizeBytes);
  node.content.read(bytes, 0);
  return bytes.equals(contentOf(file)) ? "right" : "wrong bytes";
}
