/**
 * Lets a release's state machine apply the commands whose result depends on the feature level. A cluster would need a
 * thousand mounts, or a store that is slow at the right moment, to reach them.
 */

import type { ListedRow } from "../../base/file.ts";
import type { FileVersionId, InodeId, MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { type NamespaceHarness, ok, Shell } from "../namespace-harness.ts";
import type { ReleaseProgram } from "./release-program.ts";
import type { CommandLog } from "./report.ts";

type Stage = { readonly harness: NamespaceHarness; readonly shell: Shell; readonly level: number };

const digest = { algorithm: "sha256", value: "a".repeat(64) } as const;

const trainers = [
  { prefix: "checkpoint-", temporary: "shard.tmp", pauseMs: 10_000, removal: "at once" },
  { prefix: "checkpoint-", temporary: "publish.incomplete", pauseMs: 10_000, removal: "by file" },
  { prefix: "global_step", temporary: "shard.tmp", pauseMs: 0, removal: "at once" },
  { prefix: "global_step", temporary: "shard.tmp", pauseMs: 10_000, removal: "by file" },
  { prefix: "global_step", temporary: "shard.tmp", pauseMs: 10_000, removal: "by rename" },
  { prefix: "step1-sft/checkpoint-", temporary: "shard.tmp", pauseMs: 10_000, removal: "by rename" },
] as const;

/** One log for each of the release's two highest levels, because no release since 0.2.0 has added more. */
export async function recordCommands(program: ReleaseProgram): Promise<CommandLog[]> {
  const { featureLevelMax } = await program.import<{ featureLevelMax: number }>("src/namespace/feature-level.ts");
  const own = await program.import<{ NamespaceHarness: typeof NamespaceHarness }>("src/testing/namespace-harness.ts");
  const logs: CommandLog[] = [];
  for (const level of [featureLevelMax - 1, featureLevelMax].filter((each) => each > 0)) {
    const harness = await own.NamespaceHarness.open("memory");
    const stage = { harness, shell: new Shell(harness), level };
    // The raise finds files from level 1.
    listAndRename(stage, "/before");
    ok(harness.run("set-feature-level", { level }));
    while (level > 1 && ok(harness.run("reclaim", { limit: 5 })).more);
    listAndRename(stage, "/after");
    if (level >= 3) shareBetweenTeams(stage);
    // 0.5.0 had unannounced archives at level 10. Commit 54aecd58 changed their backlog without a new level.
    if (level >= 10 && program.release.isAtLeast("0.6.0")) rotateCheckpoints(stage);
    if (level >= 12) changeTag(stage);
    if (level >= 17 && level === featureLevelMax) exceedLimits(stage);
    const entries = harness.log.map((entry) => entry.toString("latin1"));
    logs.push({ level, entries, digest: harness.namespace.digest() });
    await harness.close();
  }
  return logs;
}

function list({ harness }: Stage, mountId: MountId, directory: string, rows: readonly Partial<ListedRow>[]): void {
  const { inodeId: directoryInodeId } = harness.namespace.stat(directory as Path);
  const whole = rows.map((row) => ({ kind: "file", sizeBytes: 100, etag: "e", modifiedMs: 1, ...row }) as ListedRow);
  const listingBeganVersion = harness.namespace.version;
  ok(harness.run("sync-rows", { mountId, directoryInodeId, listingBeganVersion, rows: whole }));
}

/** Equal files, of which one gets a new ETag from a rename. */
function listAndRename(stage: Stage, path: string): void {
  const { harness, shell } = stage;
  const { mountId } = ok(shell.mount(path));
  list(stage, mountId, path, [
    { name: "a", digest },
    { name: "b", digest },
  ]);
  const { intentId = 0 } = ok(shell.rename(`${path}/a`, `${path}/c`));
  harness.run("finish-intent", { intentId, outcome: "done", stored: { sizeBytes: 100, etag: "new", modifiedMs: 2 } });
}

/** Equal files in the directories of two teams and in two repositories, which revisions name before a merge. */
function shareBetweenTeams(stage: Stage): void {
  const { harness, shell } = stage;
  const { namespace } = harness;
  const grant = ["/", "/teams/x", "/teams/y"].map((path, i) => ({
    to: `u${i}`,
    right: "admin" as const,
    path: path as Path,
  }));
  const admin = { id: "u0", name: "u0", groups: [], isPart: false, madeBy: "u0", hash: digest.value };
  const idOf = (path: string): FileVersionId => {
    const { cachedAs, inodeId, contentVersion } = namespace.stat(path as Path);
    return cachedAs ?? (`${inodeId}-${contentVersion}` as FileVersionId);
  };
  const retain = (directory: string, name: string, commit: string): void => {
    const [inodeId, contentVersion] = idOf(`${directory}/${name}`).split("-").map(Number) as [InodeId, number];
    const { mountId } = namespace.describe(idOf(`${directory}/${name}`));
    const file = { path: name, inodeId, contentVersion, mountId, key: name, etag: "e", sizeBytes: 100, modifiedMs: 1 };
    const directoryInodeId = namespace.stat(directory as Path).inodeId;
    ok(harness.run("record-revision", { directoryInodeId, commit, files: [{ ...file, digest }], metadata: "{}" }));
  };
  for (const [path, fields] of Object.entries({ "/teams": {}, "/hub": { repositoryDepth: 1 } })) {
    const { mountId } = ok(shell.mount(path, fields));
    list(stage, mountId, path, [
      { name: "x", kind: "directory", sizeBytes: 0, etag: "" },
      { name: "y", kind: "directory", sizeBytes: 0, etag: "" },
    ]);
    list(stage, mountId, `${path}/x`, [{ name: "weights", digest }]);
    // From here on, a team's files are indexed apart from those that it had before.
    if (path === "/teams") ok(harness.run("change-access", { isOn: true, grant, addCredentials: [admin] }));
    list(stage, mountId, `${path}/x`, [{ name: "copy", digest }]);
    list(stage, mountId, `${path}/y`, [{ name: "weights", digest }]);
    retain(`${path}/x`, "copy", "0".repeat(40));
    retain(`${path}/y`, "weights", "1".repeat(40));
    const [kept, merged] = [`${path}/x/weights`, `${path}/y/weights` as Path];
    harness.run("share-contents", { files: [{ path: merged, id: idOf(merged), as: idOf(kept) }] });
    retain(`${path}/y`, "weights", "2".repeat(40));
  }
}

/** Trainers save, rename and delete checkpoints in archived directories, while the store has copied nothing yet. */
function rotateCheckpoints({ harness, shell }: Stage): void {
  ok(shell.mount("/bucket"));
  const finish = (result: ReturnType<Shell["remove"] | Shell["rename"]>): void => {
    if (result.ok) harness.run("finish-intent", { intentId: result.intentId ?? 0, outcome: "done" });
  };
  for (const [run, { prefix, temporary, pauseMs, removal }] of trainers.entries()) {
    const root = `/run-${run}`;
    const { mountId } = ok(shell.mount(root, { uri: "workers://", options: { archive: `/bucket/${run}` } }));
    const write = (key: string, sizeBytes: number): void => {
      const [path, sha256] = [`${root}/${key}` as Path, String(harness.log.length).padStart(64, "0")];
      const { id } = ok(harness.run("begin-write", { path, recursive: true, mountId }));
      const stored = { sizeBytes, etag: sha256, modifiedMs: 1 };
      ok(harness.run("commit-write", { id, path, recursive: true, content: { sha256, metadata: {} }, stored }));
    };
    const remove = (key: string): void => finish(shell.remove(`${root}/${key}`, { recursive: true }));
    for (const step of [1, 2, 3, 4]) {
      const [current, old] = [`job/a/${prefix}${step}`, `job/a/${prefix}${step - 2}`];
      write(`${current}/${temporary}`, 0);
      write(`${current}/shard`, 10_000_000);
      harness.nowMs += pauseMs;
      remove(`${current}/${temporary}`);
      if (step === 1) write(`job/b/${prefix}1/shard`, 10_000_000);
      write(`${current}/marker`, 1);
      write("latest", 1);
      harness.nowMs += pauseMs;
      if (removal === "by file") remove(`${old}/marker`);
      if (removal === "by rename") finish(shell.rename(`${root}/${old}`, `${root}/${old}.old`));
      remove(removal === "by rename" ? `${old}.old` : old);
    }
    if (removal === "at once") remove("job");
  }
}

/** A request is repeated after the tag has moved, and then the mount changes to another tag. */
function changeTag({ shell }: Stage): void {
  const mount = { uri: "oci://registry.example/acme/chat:v1", requestId: "mount" };
  for (const root of ["sha256:1", "sha256:2"]) shell.mount("/image", { ...mount, root });
  shell.mount("/image", { uri: "oci://registry.example/acme/chat:v2", root: "sha256:3", replaces: true });
}

function exceedLimits({ harness, shell }: Stage): void {
  for (let i = 0; i <= 1000; i++) shell.mount(`/many/${i}`, { timeMs: 0 });
  const grant = Array.from({ length: 10_001 }, (_, i) => ({
    to: `u${i % 101}`,
    right: "read" as const,
    path: `/${Math.floor(i / 101)}` as Path,
  }));
  harness.run("change-access", { grant });
}
