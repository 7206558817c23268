/**
 * Records the stored data of releases, by running their code from the repository's history. It needs ZooKeeper.
 *
 *   node src/testing/stored-data/record.ts [RELEASE...]      default: those without a recording
 */

import { existsSync } from "node:fs";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { join, resolve } from "node:path";
import { cacheDirectory } from "../processes/made-once.ts";
import { withZooKeeper, type ZooKeeperEnsemble } from "../processes/zookeeper-ensemble.ts";
import { archiveOf, pack, recordingRoot } from "./archive.ts";
import { recordCommands } from "./record-commands.ts";
import { recordHome } from "./record-home.ts";
import { recordRaft, recordShared } from "./record-journals.ts";
import { recordWorkload } from "./record-workload.ts";
import { ReleaseProgram } from "./release-program.ts";
import { type Release, releaseNamed, releases } from "./releases.ts";
import type { Recording } from "./report.ts";

const ofThisMachine = [resolve(import.meta.dirname, "../../.."), cacheDirectory, `${homedir()}/`];

async function record(release: Release, ensemble: ZooKeeperEnsemble): Promise<void> {
  const directory = join(recordingRoot, release.name);
  await mkdir(directory);
  await using program = await ReleaseProgram.open(release, recordingRoot);
  const recording: Recording = {
    ...(await recordHome(program, directory)),
    raft: await recordRaft(program, directory),
    shared: await recordShared(program, directory, ensemble),
    logs: await recordCommands(program),
    ...(release.isAtLeast("0.10.0") && { workload: await recordWorkload(program) }),
  };
  await writeFile(join(directory, "recording.json"), JSON.stringify(recording));
  await pack(release, directory, ofThisMachine);
  console.log(archiveOf(release));
}

const named = process.argv.slice(2).map(releaseNamed);
await rm(recordingRoot, { recursive: true, force: true });
await withZooKeeper(recordingRoot, async (ensemble) => {
  for (const release of named.length > 0 ? named : releases.filter((each) => !existsSync(archiveOf(each))))
    await record(release, ensemble);
});
await rm(recordingRoot, { recursive: true });
