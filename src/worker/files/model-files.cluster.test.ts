import assert from "node:assert/strict";
import {
  closeSync,
  existsSync,
  lstatSync,
  openSync,
  readdirSync,
  readFileSync,
  realpathSync,
  writeFileSync,
} from "node:fs";
import { link, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { present } from "../../base/assert.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { systemCalls } from "../../io/system/system-calls.ts";
import {
  addModel,
  Catalogue,
  commits,
  contentOf,
  exported,
  followed,
  idsOf,
  load,
  quick,
  rightContent,
  sizeBytes,
  type Version,
} from "../../testing/fixtures/models.ts";
import { withCluster } from "../../testing/fixtures/workers.ts";
import { wholePages } from "../cache/pack-format.ts";
import { modelFilesLimits } from "./model-files.ts";

const hasLeases = (await systemCalls()) !== undefined;
const needsLeases = { skip: !hasLeases && "needs Linux and koffi" };
/** The pages that the large file takes on disk, and those of its model. */
const largeBytes = wholePages(sizeBytes);
const modelBytes = largeBytes + wholePages(100);

test("among many models, a new one is exported without the list of all", async () => {
  await withCluster(async (cluster) => {
    const limits = { files: { ...modelFilesLimits, settleMs: 1 } };
    const worker = await cluster.addWorker("w1", { ...quick, limits });
    const catalogue = new Catalogue();
    const model = addModel(cluster, "/models/org/name");
    catalogue.ready = async (repository?: Path) => {
      if (repository === undefined) throw new Error("the list of all models is not available");
      const isReady = repository === model.path && idsOf(model).every((id) => worker.cache.get(id)?.isComplete);
      return isReady ? [{ path: repository, version: model.version }] : [];
    };
    catalogue.models.push(model);
    worker.showModels(catalogue);
    await load(cluster, worker, model);
    const name = join(cluster.directory, "w1/files/org/name");
    await cluster.until("it is there", () => existsSync(name));
    assert.deepEqual(contentOf(name), rightContent(cluster, model));
  });
});

test("a waiting start ends the debounce of exports", async () => {
  await withCluster(async (cluster) => {
    const hourMs = 3_600_000;
    const files = { settleMs: hourMs, settleMsMax: hourMs, checkMs: hourMs, followMs: hourMs, leaseWaitMs: 10_000 };
    const worker = await cluster.addWorker("w1", { ...quick, limits: { files: { ...modelFilesLimits, ...files } } });
    const catalogue = new Catalogue();
    const model = addModel(cluster, "/models/org/name");
    worker.showModels(catalogue);
    await load(cluster, worker, model);
    catalogue.models.push(model);
    assert.notEqual(await worker.files?.awaitExport(model.path as Path, ""), "");
  });
});

test("a model without a name is exported only on request, and stays so after a restart", async () => {
  await withCluster(async (cluster) => {
    let worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    const [model, named] = [addModel(cluster, "/data/runs/chat"), addModel(cluster, "/models/org/name")];
    for (const each of [model, named]) await load(cluster, worker, each);
    catalogue.models.push(model, named);
    worker.showModels(catalogue);
    const directoryOf = ({ path }: Version) => worker.files?.shown().find((each) => each.path === path)?.directory;
    await cluster.until("the named model is exported", () => directoryOf(named) !== undefined);
    assert.equal(directoryOf(model), undefined);
    const [row] = worker.files?.shown() ?? [];
    await worker.files?.awaitExport(model.path as Path, "");
    await cluster.until("the other is exported", () => directoryOf(model) !== undefined);
    assert.equal(worker.files?.shown()[0], row, "a heartbeat leaves out the rows that are the same objects");
    const directory = directoryOf(model) ?? "";
    assert.deepEqual(contentOf(directory), rightContent(cluster, model));

    await worker.close();
    worker = await cluster.startWorker("w1", quick);
    try {
      worker.showModels(catalogue);
      await cluster.until("it is exported again", () => directoryOf(model) === directory);
      catalogue.models.splice(0, 1, { ...model, version: commits[1] });
      worker.files?.noteChange();
      await cluster.until("its next commit is exported", () => existsSync(join(directory, "..", commits[1])));
    } finally {
      await worker.close();
    }
  });
});

test("freed files leave the disk at once, with all their links", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    const model = addModel(cluster, "/models/org/name");
    await load(cluster, worker, model);
    catalogue.models.push(model);
    worker.showModels(catalogue);
    const root = join(cluster.directory, "w1/files");
    const name = join(root, "org/name");
    await cluster.until("it is there", () => existsSync(name));
    assert.deepEqual(contentOf(name), rightContent(cluster, model));
    assert.deepEqual(contentOf(join(root, ".hub/models--org--name/snapshots", commits[0])), contentOf(name));
    const held = worker.cache.get(model.files.get("onnx/model.safetensors")?.id as FileVersionId);
    catalogue.models.pop();
    await worker.cache.free([...model.files.values()].map(({ id }) => id));
    assert.equal(existsSync(held?.dataPath ?? ""), false);
    assert.deepEqual(filesBelow(join(cluster.directory, "w1/files")), []);
    assert.deepEqual(worker.files?.shown(), []);
  });
});

function filesBelow(directory: string): string[] {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => !entry.isDirectory())
    .map(({ name }) => name);
}

test("a file that a program has open is neither evicted nor freed until it is closed", needsLeases, async () => {
  await withCluster(async (cluster) => {
    const capacityBytes = 2 * modelBytes;
    const directories = [{ path: `${cluster.directory}/w1`, capacityBytes }];
    const worker = await cluster.addWorker("w1", { ...quick, directories });
    const catalogue = new Catalogue();
    worker.showModels(catalogue);
    const [first, second] = [addModel(cluster, "/models/org/first"), addModel(cluster, "/models/org/second")];
    const root = join(cluster.directory, "w1/files");
    for (const model of [first, second]) {
      await load(cluster, worker, model);
      catalogue.models.push(model);
    }
    await cluster.until(
      "both are there",
      () => existsSync(join(root, "org/first")) && existsSync(join(root, "org/second")),
    );
    const reader = openSync(join(root, "org/first/onnx/model.safetensors"), "r");
    // The first is the least recently read: without the reader it would go.
    await load(cluster, worker, addModel(cluster, "/models/org/third"));
    assert.equal(existsSync(join(root, "org/first")), true);
    assert.equal(existsSync(join(root, "org/second")), false);
    catalogue.models.splice(1, 1);
    const ids = [...first.files.values()].map(({ id }) => id);
    assert.equal(await worker.cache.free(ids), 0);
    assert.match(worker.status().problems.join(), /org\/first: .* has its files open/);
    assert.deepEqual(contentOf(join(root, "org/first")), rightContent(cluster, first));
    catalogue.models.splice(0, 1);
    closeSync(reader);
    await cluster.until("it has gone", () => ids.every((id) => worker.cache.get(id) === undefined));
    assert.equal(existsSync(join(root, "org/first")), false);
  });
});

test("a model is not exported again while it is being evicted, although the masters still list it", async () => {
  await withCluster(async (cluster) => {
    const links = new NodeLinks();
    const worker = await cluster.addWorker("w1", { ...quick, links, capacityBytes: modelBytes });
    const catalogue = new Catalogue();
    worker.showModels(catalogue);
    const { directory } = await exported(cluster, worker, catalogue, addModel(cluster, "/models/org/old"));
    // Between the removal of the export and that of its files, the eviction looks for foreign links.
    const lstat = links.lstat.bind(links);
    let pauses = 0;
    let isPaused = false;
    links.lstat = async (path) => {
      if (path.endsWith(".data") && !existsSync(directory) && !isPaused) {
        pauses++;
        isPaused = true;
        await followed(cluster, catalogue);
        isPaused = false;
      }
      return lstat(path);
    };
    await load(cluster, worker, addModel(cluster, "/models/org/new"));
    assert.deepEqual([existsSync(directory), pauses], [false, 1]);
  });
});

test("space that foreign hard links hold does not count as reclaimable", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    const model = addModel(cluster, "/models/org/name");
    await load(cluster, worker, model);
    catalogue.models.push(model);
    worker.showModels(catalogue);
    const name = join(cluster.directory, "w1/files/org/name");
    await cluster.until("it is there", () => existsSync(name));
    const foreign = join(cluster.directory, "mine");
    await link(join(name, "onnx/model.safetensors"), foreign);
    const ids = [...model.files.values()].map(({ id }) => id);
    assert.equal(await worker.cache.free(ids), 0);
    assert.match(worker.status().problems.join(), /linked from elsewhere/);
    await cluster.until("its space does not count as reclaimable", () => worker.cache.keptBytes() >= sizeBytes);
    catalogue.models.pop();
    await rm(foreign);
    await cluster.until("it has gone", () => ids.every((id) => worker.cache.get(id) === undefined));
  });
});

test("a reader that has resolved the name reads one commit to its end while the name moves on", async ({ signal }) => {
  await withCluster(async (cluster) => {
    const limits = { files: { ...modelFilesLimits, settleMs: 1, checkMs: 5, followMs: 0, replacedKeptMs: 60_000 } };
    const worker = await cluster.addWorker("w1", { ...quick, limits });
    const catalogue = new Catalogue();
    const versions = commits.map((commit) => addModel(cluster, "/models/org/name", commit));
    for (const version of versions) await load(cluster, worker, version);
    const right = versions.map((version) => JSON.stringify(rightContent(cluster, version)));
    catalogue.models.push(versions[0] as Version);
    worker.showModels(catalogue);
    const name = join(cluster.directory, "w1/files/org/name");
    await cluster.until("it is there", () => existsSync(name));
    const seen = new Set<string>();
    for (let round = 0; round < 200 || seen.size < 2; round++) {
      const directory = realpathSync(name);
      catalogue.models[0] = versions[round % 2] as Version;
      await cluster.clock.sleep(1, signal);
      const content = JSON.stringify(contentOf(directory));
      assert.ok(right.includes(content), "files of one commit");
      seen.add(content);
    }
  });
});

test("a commit that was replaced keeps its name until the next one is complete, and is then removed", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    const [old, next] = commits.map((commit) => addModel(cluster, "/models/org/name", commit)) as unknown as readonly [
      Version,
      Version,
    ];
    await load(cluster, worker, old);
    catalogue.models.push(old);
    worker.showModels(catalogue);
    const name = join(cluster.directory, "w1/files/org/name");
    await cluster.until("it is there", () => existsSync(name));
    catalogue.models.pop();
    await followed(cluster, catalogue);
    assert.deepEqual(contentOf(name), rightContent(cluster, old));
    await load(cluster, worker, next);
    catalogue.models.push(next);
    await cluster.until("the name has moved on", () => realpathSync(name).endsWith(commits[1]));
    await cluster.until("the old one has gone", () => worker.files?.shown().length === 1);
    assert.deepEqual(contentOf(name), rightContent(cluster, next));
  });
});

test("a worker with many models moves and removes one model's alias without asking for the others", async (t) => {
  await withCluster(async (cluster) => {
    // As if it had 10,000 trees.
    const files = { ...modelFilesLimits, settleMs: 1, fewTrees: -10_000 };
    const worker = await cluster.addWorker("w1", { ...quick, limits: { files } });
    const catalogue = new Catalogue();
    const versions = ["a/v1", "a/v2", "b/v1"].map((name, i) =>
      addModel(cluster, `/models/org/${name}`, `${i}`.repeat(40)),
    );
    for (const version of versions) await load(cluster, worker, version);
    catalogue.models.push(...versions);
    const aliasOf = (model: string, version: string) =>
      ({ name: `/models/org/${model}@prod`, path: `/models/org/${model}/${version}` }) as Catalogue["named"][number];
    catalogue.named.push(aliasOf("b", "v1"), aliasOf("a", "v1"));
    const aliasesOf = async (model: Path) => catalogue.named.filter(({ name }) => name.startsWith(model));
    worker.showModels(Object.assign(catalogue, { aliasesOf }));
    const targetOf = (name: string) => {
      const link = join(cluster.directory, "w1/files/org", name);
      return existsSync(link) ? realpathSync(link) : undefined;
    };
    const { mock } = t.mock.method(catalogue, "aliases");
    worker.files?.noteAliases({ tag: "1" });
    await cluster.until(
      "both aliases are there",
      () => mock.callCount() > 0 && !!targetOf("a@prod") && !!targetOf("b@prod"),
    );
    mock.resetCalls();
    const models = ["/models/org/a" as Path];
    catalogue.named[1] = aliasOf("a", "v2");
    worker.files?.noteAliases({ tag: "2", since: "1", models });
    await cluster.until("it has moved", () => targetOf("a@prod") === (targetOf("a/v2") ?? "absent"));
    catalogue.named.pop();
    worker.files?.noteAliases({ tag: "3", since: "2", models });
    await cluster.until("it is gone", () => targetOf("a@prod") === undefined);
    assert.equal(targetOf("b@prod"), targetOf("b/v1"));
    assert.equal(mock.callCount(), 0);
    catalogue.named.pop();
    // The worker has missed a change.
    worker.files?.noteAliases({ tag: "5", since: "4", models });
    await cluster.until("the other is gone too", () => targetOf("b@prod") === undefined);
    mock.resetCalls();
    const rejected = t.mock.fn(async () => []);
    Object.assign(catalogue, { rejected });
    worker.files?.noteAliases({ tag: "6", since: "5", models: [...models, "/" as Path] });
    await cluster.until("it asks for the rejections", () => rejected.mock.callCount() > 0);
    assert.equal(mock.callCount(), 0);
  });
});

test("a worker with many models links an alias into another model as soon as it has the version", async (t) => {
  await withCluster(async (cluster) => {
    const files = { ...modelFilesLimits, settleMs: 1, fewTrees: -10_000 };
    const worker = await cluster.addWorker("w1", { ...quick, limits: { files } });
    const catalogue = new Catalogue();
    const version = addModel(cluster, "/models/org/a/v1", "0".repeat(40));
    catalogue.named.push({ name: "/models/org/b@prod", path: version.path } as Catalogue["named"][number]);
    const { mock } = t.mock.method(catalogue, "aliases");
    worker.showModels(Object.assign(catalogue, { aliasesOf: async () => [] }));
    await cluster.until("it has asked for all", () => mock.callCount() > 0);
    catalogue.models.push(version);
    await load(cluster, worker, version);
    await cluster.until("the alias is there", () => existsSync(join(cluster.directory, "w1/files/org/b@prod")));
  });
});

test("versions and aliases have names of their own, and an alias leads to its version or is not there", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    const [v1, v2] = ["v1", "v2"].map((version, i) => addModel(cluster, `/models/org/name/${version}`, commits[i]));
    assert.ok(v1 !== undefined && v2 !== undefined);
    await load(cluster, worker, v1);
    catalogue.models.push(v1);
    const alias = { name: "/models/org/name@prod" as Path, path: v1.path as Path };
    catalogue.named.push(alias);
    worker.showModels(catalogue);
    const root = join(cluster.directory, "w1/files");
    const prod = join(root, "org/name@prod");
    const hub = join(root, ".hub/models--org--name");
    await cluster.until("the alias is there", () => existsSync(prod));
    assert.equal(realpathSync(prod), realpathSync(join(root, "org/name/v1")));
    assert.equal(readFileSync(join(hub, "refs/prod"), "utf8"), commits[0]);
    assert.equal(readFileSync(join(hub, "refs/v1"), "utf8"), commits[0]);
    alias.path = v2.path as Path;
    worker.files?.noteAliases({ tag: "switched" });
    await cluster.until("it leads to nothing that is here", () => !existsSync(prod));
    await load(cluster, worker, v2);
    catalogue.models.push(v2);
    await cluster.until("it is there again", () => existsSync(prod));
    assert.deepEqual(contentOf(prod), rightContent(cluster, v2));
    await worker.close();
    const again = await cluster.startWorker("w1", quick);
    try {
      await cluster.until("both are verified", () => again.files?.shown().length === 2);
      assert.deepEqual(contentOf(prod), rightContent(cluster, v2), "before any master answers");
      assert.deepEqual(readdirSync(join(root, "org/name")).sort(), ["v1", "v2"]);
      catalogue.named.pop();
      again.showModels(catalogue);
      await cluster.until("the alias was removed", () => !existsSync(prod));
    } finally {
      await again.close();
    }
  });
});

test("after a restart all models are exported before any master responds, and wrong ones are removed", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    const [kept, changed] = [addModel(cluster, "/models/org/kept"), addModel(cluster, "/models/org/changed")];
    for (const model of [kept, changed]) await load(cluster, worker, model);
    catalogue.models.push(kept, changed);
    worker.showModels(catalogue);
    const root = join(cluster.directory, "w1/files");
    await cluster.until(
      "both are there",
      () => existsSync(join(root, "org/kept")) && existsSync(join(root, "org/changed")),
    );
    await worker.close();
    writeFileSync(join(root, "org/changed/config.json"), "x".repeat(100));
    const inode = lstatSync(join(root, "org/kept/onnx/model.safetensors")).ino;
    const again = await cluster.startWorker("w1", quick);
    try {
      await cluster.until("it is verified", () => again.files?.shown().length === 1);
      assert.deepEqual(contentOf(join(root, "org/kept")), rightContent(cluster, kept));
      assert.equal(lstatSync(join(root, "org/kept/onnx/model.safetensors")).ino, inode);
      assert.equal(existsSync(join(root, "org/changed")), false);
      again.showModels(catalogue);
      await cluster.until("it is there again", () => existsSync(join(root, "org/changed")));
      assert.deepEqual(contentOf(join(root, "org/changed")), rightContent(cluster, changed));
    } finally {
      await again.close();
    }
    writeFileSync(join(root, "mine"), "not of Headpond");
    const off = await cluster.startWorker("w1", { ...quick, showsModels: false });
    await off.close();
    assert.deepEqual(readdirSync(root), ["mine"], "turned off, no name keeps space, and nothing else is touched");
  });
});

test("a repository of the Hub has the name org/name when main is complete, and every commit its own directory", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    const [old, main] = commits.map((commit) =>
      addModel(cluster, `/hub/models--org--name/snapshots/${commit}`, "c".repeat(40)),
    ) as unknown as readonly [Version, Version];
    await load(cluster, worker, old);
    catalogue.mainCommit = commits[1];
    catalogue.models.push(old);
    worker.showModels(catalogue);
    const root = join(cluster.directory, "w1/files");
    const snapshots = join(root, ".hub/models--org--name/snapshots");
    await cluster.until("the commit is there", () => existsSync(join(snapshots, commits[0])));
    assert.equal(existsSync(join(root, "org/name")), false);
    await load(cluster, worker, main);
    catalogue.models.push(main);
    await cluster.until("the name is there", () => existsSync(join(root, "org/name")));
    assert.deepEqual(contentOf(join(root, "org/name")), rightContent(cluster, main));
    assert.equal(readFileSync(join(root, ".hub/models--org--name/refs/main"), "utf8"), commits[1]);
    assert.deepEqual(readdirSync(snapshots).sort(), [...commits]);
  });
});

test("the files of a repository go to one cache directory, however much space the others have", async () => {
  await withCluster(async (cluster) => {
    const directories = ["a", "b"].map((name) => ({ path: `${cluster.directory}/${name}`, capacityBytes: 2 ** 30 }));
    const worker = await cluster.addWorker("w1", { ...quick, directories });
    const catalogue = new Catalogue();
    worker.showModels(catalogue);
    for (const name of ["first", "second", "third"]) {
      const model = addModel(cluster, `/models/org/${name}`);
      const more = cluster.addFile(sizeBytes, { path: `/models/org/${name}/more.safetensors` });
      await load(cluster, worker, { ...model, files: new Map([...model.files, ["more.safetensors", more.file]]) });
      const places = [...model.files.values(), more.file].map(({ id }) => worker.cache.get(id)?.directory.path);
      assert.equal(new Set(places).size, 1);
      catalogue.models.push(model);
      await cluster.until("it is there", () => existsSync(`${places[0]}/files/org/${name}`));
    }
    const used = worker.cache.directories.map(({ reservedBytes }) => reservedBytes > 0);
    assert.deepEqual(used, [true, true]);
  });
});

test("a replaced commit stays for readers that have begun, unless its space is needed", async () => {
  await withCluster(async (cluster) => {
    const limits = { files: { ...modelFilesLimits, settleMs: 1, checkMs: 20, followMs: 0 } };
    const directories = [{ path: `${cluster.directory}/w1`, capacityBytes: modelBytes }];
    const worker = await cluster.addWorker("w1", { ...quick, limits, directories });
    const catalogue = new Catalogue();
    const old = addModel(cluster, "/models/org/name");
    await load(cluster, worker, old);
    catalogue.models.push(old);
    worker.showModels(catalogue);
    const name = join(cluster.directory, "w1/files/org/name");
    await cluster.until("it is there", () => existsSync(name));
    catalogue.models.pop();
    await followed(cluster, catalogue);
    // The masters free a file in this way when its content is replaced.
    assert.equal(await worker.cache.free([...old.files.values()].map(({ id }) => id)), 0);
    assert.deepEqual(contentOf(name), rightContent(cluster, old));
    await load(cluster, worker, addModel(cluster, "/models/org/name", commits[1]));
    assert.equal(existsSync(name), false);
  });
});

test("a model that was moved is freed on request, although its former directory has only just been replaced", async () => {
  await withCluster(async (cluster) => {
    const limits = { files: { ...modelFilesLimits, settleMs: 1, checkMs: 20, followMs: 0 } };
    const worker = await cluster.addWorker("w1", { ...quick, limits });
    const catalogue = new Catalogue();
    worker.showModels(catalogue);
    const model = addModel(cluster, "/models/live/chat");
    const { directory } = await exported(cluster, worker, catalogue, model);
    catalogue.models[0] = { ...model, path: "/models/retired/chat" };
    await followed(cluster, catalogue);
    cluster.master.push({ kind: "free", versions: idsOf(model), isRequested: true }, [worker.id]);
    await cluster.until("it is freed", () => worker.cache.usage().files === 0 && !existsSync(directory));
  });
});

/** The two directories as if each were on a disk of its own. */
class LinksOfTwoDisks extends NodeLinks {
  override async link(from: string, to: string): Promise<void> {
    const disk = (path: string): string | undefined => /\/disk-[ab]\//.exec(path)?.[0];
    if (disk(from) !== disk(to)) throw Object.assign(new Error("EXDEV: cross-device link"), { code: "EXDEV" });
    await super.link(from, to);
  }
}

for (const code of ["EIO", "EROFS"]) {
  test(`a link between two disks that fails with ${code} takes only the broken one out of service`, async () => {
    await withCluster(async (cluster) => {
      class LinksOfDeadDisk extends LinksOfTwoDisks {
        override link(path: string, dest: string): Promise<void> {
          return super.link(path, dest).catch(() => {
            // Linux checks that the destination is writable before it compares the file systems.
            dead.push(code === "EROFS" ? dest : path);
            throw Object.assign(new Error(code), { code, syscall: "link", path, dest });
          });
        }
      }
      const dead: string[] = [];
      const capacityBytes = 2 * largeBytes;
      const directories = ["disk-a", "disk-b"].map((name) => ({ path: `${cluster.directory}/${name}`, capacityBytes }));
      const worker = await cluster.addWorker("w1", { ...quick, directories, links: new LinksOfDeadDisk() });
      const model = addModel(cluster, "/models/org/large");
      const files = new Map(model.files);
      for (const name of ["2.safetensors", "3.safetensors"])
        files.set(name, cluster.addFile(sizeBytes, { path: `/models/org/large/${name}` }).file);
      await load(cluster, worker, { ...model, files });
      const catalogue = new Catalogue();
      catalogue.models.push({ ...model, files });
      worker.showModels(catalogue);
      const failed = () => worker.cache.directories.filter(({ state }) => state === "failed");
      await cluster.until("a disk has failed", () => failed().length > 0);
      assert.deepEqual(
        failed().map(({ path }) => dead[0]?.startsWith(path)),
        [true],
      );
    });
  });
}

test("a model that is larger than one disk is still one directory, complete or absent", async () => {
  await withCluster(async (cluster) => {
    const capacityBytes = 2 * largeBytes;
    const directories = ["disk-a", "disk-b"].map((name) => ({ path: `${cluster.directory}/${name}`, capacityBytes }));
    const options = { ...quick, directories, links: new LinksOfTwoDisks() };
    const worker = await cluster.addWorker("w1", options);
    const catalogue = new Catalogue();
    const model = addModel(cluster, "/models/org/large");
    const files = new Map(model.files);
    for (const name of ["2.safetensors", "3.safetensors"]) {
      files.set(name, cluster.addFile(sizeBytes, { path: `/models/org/large/${name}` }).file);
    }
    const large = { ...model, files };
    await load(cluster, worker, large);
    const ids = [...files.values()].map(({ id }) => id);
    assert.equal(new Set(ids.map((id) => worker.cache.get(id)?.directory.path)).size, 2);
    catalogue.models.push(large);
    worker.showModels(catalogue);
    const shown = (): string | undefined => worker.files?.shown()[0]?.directory;
    await cluster.until("it is there", () => shown() !== undefined);
    const directory = shown() ?? "";
    const isRight = (): void => {
      for (const [name, { key }] of files) {
        const right = Buffer.from(cluster.memory.peek(key) ?? []);
        assert.ok(readFileSync(join(directory, name)).equals(right), name);
      }
    };
    isRight();
    await worker.close();
    const again = await cluster.startWorker("w1", options);
    try {
      isRight();
      again.showModels(catalogue);
      if (hasLeases) {
        const linked = [...files.keys()].find((name) => lstatSync(join(directory, name)).isSymbolicLink()) ?? "";
        const reader = openSync(join(directory, linked), "r");
        assert.equal(await again.cache.free(ids), 0, "a program has a file of it open, on the other disk");
        isRight();
        closeSync(reader);
      }
      catalogue.models.pop();
      await again.cache.free(ids);
      await cluster.until("it has gone", () => ids.every((id) => again.cache.get(id) === undefined));
      for (const { path } of directories) assert.deepEqual(filesBelow(join(path, "files")), []);
    } finally {
      await again.close();
    }
  });
});

test("a new model is exported without waiting for the checks of all others", async () => {
  let checks = 0;
  const slow = new (class extends NodeLinks {
    override async isOpen(path: string): Promise<boolean | undefined> {
      checks++;
      await sleep(25);
      return super.isOpen(path);
    }
  })();
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { ...quick, links: slow });
    const catalogue = new Catalogue();
    const add = async (name: string): Promise<void> => {
      const model = addModel(cluster, `/models/many/${name}`);
      await load(cluster, worker, model);
      catalogue.models.push(model);
    };
    for (let n = 0; n < 80; n++) await add(`m${n}`);
    worker.showModels(catalogue);
    const names = join(cluster.directory, "w1/files/many");
    await cluster.until("all are there", () => existsSync(names) && readdirSync(names).length === 80);
    let awaited = 0;
    for (const name of ["one", "two", "three"]) {
      await add(name);
      const before = checks;
      await cluster.until("it is there", () => existsSync(join(names, name)));
      awaited += checks - before;
    }
    assert.ok(awaited < 80, `three models waited for ${awaited} checks of the 80 others`);
  });
});

test("a leased commit outlasts its replacement, free, eviction and a restart, and goes when it is released", async () => {
  await withCluster(async (cluster) => {
    const options = {
      ...quick,
      directories: [{ path: `${cluster.directory}/w1`, capacityBytes: 2 * modelBytes }],
    };
    const catalogue = new Catalogue();
    const first = await cluster.startWorker("w1", options);
    first.showModels(catalogue);
    const old = addModel(cluster, "/models/org/name");
    const content = rightContent(cluster, old);
    const request = await exported(cluster, first, catalogue, old);
    await first.files?.lease(request);
    catalogue.models.pop();
    await exported(cluster, first, catalogue, addModel(cluster, "/models/org/name", commits[1]));
    const { ino } = lstatSync(request.directory);
    await first.close();

    const worker = await cluster.addWorker("w1", options);
    worker.showModels(catalogue);
    await cluster.until("both commits are verified", () => worker.files?.shown().length === 2);
    catalogue.models.pop();
    await exported(cluster, worker, catalogue, addModel(cluster, "/models/org/other"));
    const large = cluster.addFile(2 * sizeBytes, { path: "/large" });
    await assert.rejects(worker.cache.open(large.file), { code: "no-space" });
    assert.equal(await worker.cache.free(idsOf(old)), 0);
    assert.deepEqual([lstatSync(request.directory).ino, contentOf(request.directory)], [ino, content]);
    assert.deepEqual(worker.status().problems, []);

    await worker.files?.leases.release("another key");
    assert.equal(worker.files?.leases.all.length, 1);
    await worker.files?.leases.release(request.key);
    await cluster.until("it is freed", () => idsOf(old).every((id) => worker.cache.get(id) === undefined));
    assert.equal(existsSync(request.directory), false);
    assert.deepEqual(readdirSync(join(cluster.directory, "w1/leases")), []);
    await assert.rejects(present(worker.files, "exports").lease(request), { code: "not-found" });
  });
});

test("only the exported directory of the named model can be leased", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", quick);
    const catalogue = new Catalogue();
    worker.showModels(catalogue);
    const request = await exported(cluster, worker, catalogue, addModel(cluster, "/models/org/name"));
    for (const wrong of [{ path: "/models/org/other" as Path }, { directory: `${request.directory}/..` }]) {
      await assert.rejects(present(worker.files, "exports").lease({ ...request, ...wrong }), { code: "not-found" });
    }
  });
});

test("a leased directory that a crash has damaged is repaired in place, without a master", async () => {
  await withCluster(async (cluster) => {
    const catalogue = new Catalogue();
    const first = await cluster.startWorker("w1", quick);
    first.showModels(catalogue);
    const model = addModel(cluster, "/models/org/name");
    const request = await exported(cluster, first, catalogue, model);
    await first.files?.lease(request);
    await first.close();
    const { ino } = lstatSync(request.directory);
    writeFileSync(join(request.directory, "config.json"), "");
    await rm(join(request.directory, "empty"));
    await rm(join(cluster.directory, "w1/files/.trees"), { recursive: true });

    const withoutExports = await cluster.startWorker("w1", { ...quick, showsModels: false });
    await withoutExports.close();
    const worker = await cluster.addWorker("w1", quick);
    await cluster.until("it is repaired", () => worker.files?.shown().length === 1);
    assert.equal(lstatSync(request.directory).ino, ino);
    assert.deepEqual(contentOf(request.directory), rightContent(cluster, model));
  });
});

test("a leased directory stays when the cache loses one of its files, and is reported until the lease ends", async () => {
  await withCluster(async (cluster) => {
    const catalogue = new Catalogue();
    const first = await cluster.startWorker("w1", quick);
    first.showModels(catalogue);
    const model = addModel(cluster, "/models/org/name");
    const request = await exported(cluster, first, catalogue, model);
    await first.files?.lease(request);
    const dataPath = first.cache.get(idsOf(model)[0] as FileVersionId)?.dataPath ?? "";
    await first.close();
    await rm(dataPath);

    const worker = await cluster.addWorker("w1", quick);
    worker.showModels(new Catalogue());
    assert.deepEqual(contentOf(request.directory), rightContent(cluster, model));
    const problem = /org\/name: the files of lease \w+ are no longer all cached/;
    await cluster.until("it is reported", () => problem.test(worker.status().problems.join()));
    await worker.files?.leases.release(request.key);
    await cluster.until("it is removed", () => !existsSync(request.directory) && worker.status().problems.length === 0);
  });
});

test("an open shared file holds only the versions that may be running", needsLeases, async () => {
  await withCluster(async (cluster) => {
    const directories = [{ path: `${cluster.directory}/w1`, capacityBytes: 3 * modelBytes + wholePages(100) }];
    const worker = await cluster.addWorker("w1", { ...quick, directories });
    const catalogue = new Catalogue();
    worker.showModels(catalogue);
    const frozen = cluster.addFile(sizeBytes, { path: "/models/org/old/frozen.safetensors" }).file;
    const add = async (name: string, weights?: Version) => {
      const own = addModel(cluster, `/models/org/${name}`);
      const reused = [...(weights?.files ?? [])].filter(([file]) => file.endsWith("safetensors"));
      const model = { ...own, files: new Map([...own.files, ...reused, ["frozen.safetensors", frozen]]) };
      const request = await exported(cluster, worker, catalogue, model);
      return { ...model, request, directory: request.directory };
    };
    const [old, running] = [await add("old"), await add("running")];
    const twin = await add("twin", running);
    const open = [openSync(join(running.directory, "frozen.safetensors"), "r")];
    const inUse = () => worker.files?.shown().filter((each) => each.inUse !== undefined).length;
    try {
      await cluster.until("any of them may be running", () => inUse() === 3);
      await worker.files?.lease(running.request);
      await cluster.until("the lease explains it", () => inUse() === 2);
      await worker.files?.leases.release(running.request.key);
      await cluster.until("nothing explains it", () => inUse() === 3);
      open.push(openSync(join(running.directory, "onnx/model.safetensors"), "r"));
      await cluster.until("the old one is unused", () => inUse() === 2);
      await load(cluster, worker, addModel(cluster, "/models/org/next"));
      assert.equal(existsSync(old.directory), false);
      for (const model of [running, twin]) {
        assert.equal(await worker.cache.free(idsOf(model), true), 0);
        assert.deepEqual(contentOf(model.directory), rightContent(cluster, model));
      }
    } finally {
      for (const descriptor of open) closeSync(descriptor);
    }
  });
});
