/** Third-party file system suites on a writable mount: fio with verification, fsx and pjdfstest. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { expectedFailures } from "../../testing/fuse/expected-failures.ts";
import { whyNoFuse } from "../../testing/fuse/mount-namespace.ts";
import { MountStage } from "../../testing/fuse/mount-stage.ts";
import { findFsx, findPjdfstest } from "../../testing/processes/cargo-program.ts";
import { sha256 } from "../../testing/processes/cluster.ts";
import { testSeed } from "../../testing/seed.ts";

const seed = testSeed();

const fioJobs = `
[global]
size=6m
verify=crc32c
verify_fatal=1
verify_state_save=0
randseed=${seed}
[sequential]
rw=write
bs=1m
[unaligned]
rw=randwrite
bsrange=1k-200k
bs_unaligned=1
[direct]
rw=randwrite
bs=64k
direct=1
[mapped]
rw=randwrite
bs=16k
ioengine=mmap
[synced]
rw=randwrite
bs=256k
fsync=8
`;

/** Above the size up to which files are packed, so that a reopened file can use passthrough. */
const fsxSettings = `
flen = 1048576
[weights]
close_open = 2
read = 10
write = 10
mapread = 10
mapwrite = 10
invalidate = 1
truncate = 2
fsync = 1
fdatasync = 1
posix_fallocate = 1
punch_hole = 1
sendfile = 1
posix_fadvise = 1
copy_file_range = 1
`;

/** The pause must exceed the mount's timestamp resolution of 1 ms. Every Debian system has these users. */
const pjdfstestSettings = `
[features]
posix_fallocate = {}
utimensat = {}
utime_now = {}
[settings]
naptime = 0.02
[dummy_auth]
entries = [["nobody", "nogroup"], ["daemon", "daemon"]]
`;

test("file system suites pass on a writable mount", { skip: whyNoFuse(), timeout: 1_800_000 }, async (t) => {
  t.diagnostic(`SEED=${seed}`);
  const fsx = await findFsx();
  const pjdfstest = await findPjdfstest();
  const noFio = spawnSync("fio", ["--version"]).status !== 0 && "fio is not installed";
  await MountStage.with(1, {}, async (stage) => {
    const store = join(stage.cluster.directory, "store");
    await mkdir(store);
    await stage.client.mount("/data", `file://${store}`);
    for (const passthrough of ["on", "off"]) {
      const { directory } = await stage.mount("/data", "-o", `rw,passthrough=${passthrough}`);
      const [mounted, stored] = [join(directory, passthrough), join(store, passthrough)];
      await stage.namespace.run(["mkdir", mounted]);
      await t.test(`fio, passthrough=${passthrough}`, { skip: noFio }, () => runFio(stage, mounted, stored));
      await t.test(`fsx, passthrough=${passthrough}`, { skip: "missing" in fsx && fsx.missing }, async () => {
        if ("binary" in fsx) await runFsx(stage, fsx.binary, mounted, stored);
      });
    }
    await t.test("pjdfstest", { skip: "missing" in pjdfstest && pjdfstest.missing }, async (context) => {
      if ("binary" in pjdfstest) await runPjdfstest(stage, pjdfstest.binary, context);
    });
  });
});

async function settingsFile(stage: MountStage, name: string, text: string): Promise<string> {
  const path = join(stage.cluster.directory, name);
  await writeFile(path, text);
  return path;
}

/** Verifies the blocks while writing, then after they are published, and last in the under store. */
async function runFio(stage: MountStage, mounted: string, stored: string): Promise<void> {
  const jobs = await settingsFile(stage, "jobs.fio", fioJobs);
  const fio = (directory: string, ...flags: readonly string[]): Promise<string> =>
    stage.namespace.run(["env", "--chdir", directory, "fio", ...flags, jobs]);
  await fio(mounted, "--end_fsync=1");
  await fio(mounted, "--verify_only");
  await fio(stored, "--verify_only");
}

async function runFsx(stage: MountStage, binary: string, mounted: string, stored: string): Promise<void> {
  const settings = await settingsFile(stage, "fsx.toml", fsxSettings);
  const file = join(mounted, "fsx");
  await stage.namespace.run([
    binary,
    "-N",
    "400",
    "-S",
    `${seed}`,
    "-f",
    settings,
    "-P",
    stage.cluster.directory,
    file,
  ]);
  await stage.namespace.run(["sync", file]);
  const [shown] = (await stage.namespace.run(["sha256sum", file])).split(" ");
  assert.equal(sha256(await readFile(join(stored, "fsx"))), shown, "the under store has what the mount shows");
}

/** It tests names, permissions and times, for which passthrough makes no difference. */
async function runPjdfstest(stage: MountStage, binary: string, context: TestContext): Promise<void> {
  await stage.client.mount("/names", "workers://", { options: { copies: "1" } });
  const { directory } = await stage.mount("/names", "-o", "rw");
  const settings = await settingsFile(stage, "pjdfstest.toml", pjdfstestSettings);
  const report = join(stage.cluster.directory, "pjdfstest.log");
  const words = ["sh", "-c", '"$@" >"$0"', report, binary, "-c", settings, "-p", directory];
  const { stderr } = await stage.namespace.start(words, { RUST_BACKTRACE: "0" }).ended;
  const text = await readFile(report, "utf8");
  assert.match(text, /^Summary: /m, stderr);
  const results = [...text.matchAll(/^(\S+) +(ok|FAILED)\n((?:\t.*\n)*)/gm)].map(([, name = "", outcome, detail]) => ({
    name,
    hasFailed: outcome === "FAILED",
    expected: expectedFailures.find(({ cases }) => cases.some((pattern) => pattern.test(name))),
    detail: detail?.trim(),
  }));
  const failed = results.filter(({ hasFailed }) => hasFailed);
  const passedCount = results.length - failed.length;
  context.diagnostic(`${passedCount} of ${results.length} cases passed`);
  for (const group of expectedFailures) {
    context.diagnostic(`${failed.filter(({ expected }) => expected === group).length} expected failures: ${group.why}`);
  }
  const surprises = results
    .filter(({ hasFailed, expected }) => (expected === undefined ? hasFailed : !hasFailed && !expected.dependsOnTiming))
    .map(({ name, hasFailed, detail }) => `${name}: ${hasFailed ? detail : "passed unexpectedly"}`);
  assert.deepEqual(surprises, []);
  assert.ok(passedCount > 180, `only ${passedCount} cases passed`);
}
