/** Checks and installs what the published benchmarks need, before the first of them runs. */

import { statfsSync } from "node:fs";
import { tmpdir } from "node:os";
import { messageOf } from "../../src/base/errors.ts";
import { GiB } from "../../src/base/units.ts";
import { findPythonEngines } from "../../src/testing/engines/install.ts";
import { whyNoFuse } from "../../src/testing/fuse/mount-namespace.ts";
import { whyNoCluster } from "../../src/testing/kubernetes/scripts.ts";
import { whyNoNamespaces } from "../../src/testing/processes/network-namespaces.ts";
import { findS3Clients } from "../../src/testing/processes/s3-clients.ts";
import { findLibtorrent } from "../distribute.ts";
import { realModel } from "../encoding.ts";
import { findPeers } from "../fuse.ts";
import { prepareLibrary } from "./alluxio.ts";
import { downloadWeights } from "./checkpoints.ts";
import { buildEtcdDriver } from "./etcd.ts";
import { whyNoSlowDisk } from "./slow-disk.ts";

/** Three copies of the largest model, and the worker's reserve. */
const freeBytesMin = 20 * GiB;

/** `scripts/bench.mjs` has checked the Debian packages. */
export async function missingPrerequisites(benchmarks: readonly string[]): Promise<string[]> {
  const missing: string[] = [];
  const isDue = (...names: readonly string[]): boolean => names.some((name) => benchmarks.includes(name));
  const report = (reason: string | false | undefined): void => {
    if (typeof reason === "string") missing.push(reason);
  };
  const expect = (found: object): void => report("missing" in found && String(found.missing));
  const { bavail, bsize } = statfsSync(tmpdir());
  report(bavail * bsize < freeBytesMin && `${tmpdir()} needs ${freeBytesMin / GiB} GiB of free space`);
  if (isDue("distribute", "encoding", "fuse", "site-fleet", "start", "start-first")) report(whyNoNamespaces());
  if (isDue("start")) report(whyNoSlowDisk(tmpdir()));
  if (isDue("fuse")) report(whyNoFuse());
  if (isDue("bad-version")) report(whyNoCluster());
  if (missing.length > 0) return missing;

  if (isDue("start", "start-first", "upload", "s3-clients")) expect((await findS3Clients()).tools);
  if (isDue("s3-clients")) expect((await findS3Clients()).streamer);
  if (isDue("start", "reload", "compile-cache")) expect(await findPythonEngines());
  if (isDue("distribute")) expect(await findLibtorrent());
  if (isDue("encoding", "site-fleet"))
    await downloadWeights(realModel).catch((error: unknown) => report(messageOf(error)));
  if (isDue("fuse")) await findPeers(report);
  if (isDue("journal-peers")) report(await prepareLibrary((text) => process.stderr.write(`${text}\n`)));
  if (isDue("journal-peers")) report(await buildEtcdDriver());
  return missing;
}
