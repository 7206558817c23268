/**
 * Random housekeeping, changes and damage in a store, and what an engine then reads through every interface: on a node
 * that its policy keeps warm, and on one that has lost its cache. With `AGAINST=COMMIT`, the same history runs on an
 * earlier release, and its wrong starts are printed instead of failing the test.
 */

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { messageOf } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { checkRollouts } from "../../base/status/rollouts.ts";
import { whyNoFuse } from "../fuse/mount-namespace.ts";
import { MountStage, until } from "../fuse/mount-stage.ts";
import { CsiNode } from "../kubernetes/csi-node.ts";
import { buildRelease } from "../processes/earlier-release.ts";
import { untilRegistered } from "../processes/registration.ts";
import { isReleaseCheck } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { type Action, actions, engineFiles, KeptModel, sha256Of } from "./housekeeping.ts";

const against = process.env["AGAINST"];
const model = "/models/acme/chat";

/** Each returns the digest of what an engine reads under a revision of the model. */
function interfacesOf({ cluster, client, namespace }: MountStage, node: CsiNode, tree: string) {
  const download = async (worker: number, gateway: string, directory: string): Promise<string> => {
    const get = async (name: string): Promise<Uint8Array> => {
      const response = await fetch(`${cluster.workers[worker]?.ready.endpoints[gateway]}${directory}/${name}`);
      if (!response.ok) throw new Error(`${response.status} ${await response.text()}`);
      return response.bytes();
    };
    const aliased = async () => (await client.aliases.list())[0]?.target.path;
    const before = await aliased();
    const files = await Promise.all(engineFiles.map(get));
    // Each request resolves the alias, so files from both sides of a switch to another version are no fault.
    return (await aliased()) === before ? sha256Of(files) : download(worker, gateway, directory);
  };
  const cat = async (directory: string): Promise<string> =>
    (
      await namespace.run([
        "bash",
        "-c",
        `set -o pipefail; cd -P '${directory}' && cat ${engineFiles.join(" ")} | sha256sum`,
      ])
    ).slice(0, 64);
  const pathOf = (revision: string): string => `acme/chat${revision === "prod" ? "@" : "/"}${revision}`;
  const on = (worker: number, kind: string): Record<string, (revision: string) => Promise<string>> => ({
    [`${kind} directory`]: async (revision) => {
      await using held = await client.acquireModel(`acme/chat@${revision}`, {
        holder: "an engine",
        worker: `w${worker}` as WorkerId,
      });
      return sha256Of(engineFiles.map((name) => readFileSync(join(held.directory, name))));
    },
    [`${kind} Hub mirror`]: (revision) => download(worker, "hf", `/acme/chat/resolve/${revision}`),
    [`${kind} files gateway`]: (revision) => download(worker, "files", `/models/${pathOf(revision)}`),
    [`${kind} S3 gateway`]: async (revision) => {
      // It sends no weights through an alias.
      const served = revision === "prod" ? await client.revision(model, revision) : undefined;
      return download(worker, "s3", served ? `${served.path}@${served.commit}` : `/models/${pathOf(revision)}`);
    },
  });
  let pods = 0;
  return Object.entries({
    ...on(0, "warm"),
    ...on(1, "cold"),
    FUSE: (revision: string) => cat(join(tree, pathOf(revision))),
    volume: async (revision: string) => {
      const pod = `pod-${pods++}`;
      const digest = await cat(await node.publish(pod, { model: `acme/chat@${revision}` }));
      await node.unpublish(pod);
      return digest;
    },
  });
}

async function runHistory(stage: MountStage, node: CsiNode, random: Random): Promise<void> {
  const { cluster, client } = stage;
  const kept = new KeptModel(join(cluster.directory, "store/acme/chat"), random);
  kept.apply("publish");
  await client.unmount("/models");
  await client.mount("/models", `file://${cluster.directory}/store`, { options: { sync: "always" } });
  await client.policies.set("chat", { match: [model], to: "worker=w0", keep: 2, alias: "prod" });
  const interfaces = interfacesOf(stage, node, (await stage.mount("/models")).directory);
  const history: string[] = [];
  const status = async () => (await client.rollouts.list({ path: `${model}@prod` }))[0];
  /** `allowed`: digests. Undefined stands for a start that fails. */
  const start = async (revision: string, allowed: readonly (string | undefined)[], only = /./): Promise<void> => {
    for (const [name, read] of random.shuffle(interfaces.filter(([each]) => only.test(each)))) {
      const got = await read(revision).catch((error: unknown) => new Error(messageOf(error)));
      const isRight = allowed.includes(got instanceof Error ? undefined : got);
      const what = `after ${history.join(", ")}: ${revision} through the ${name} gave ${got}`;
      if (against === undefined) assert.ok(isRight, what);
      else if (!isRight) console.log(what);
    }
  };
  const settle = async (): Promise<string> => {
    const { commit } = await client.revision(`${model}/${kept.newest}`);
    await until(`after ${history.join(", ")}, prod has moved`, async () => {
      const now = await status();
      return now?.state === "complete" && (await client.revision(model, "prod")).commit === commit;
    });
    // A FUSE mount may show a name's previous version for a second.
    const [, fuse] = interfaces.find(([name]) => name === "FUSE") ?? assert.fail();
    await until("FUSE follows", async () => (await fuse("prod").catch(String)) === kept.digest);
    return commit;
  };
  /** The first version gives the second one a source to copy. */
  const garbleCopies = async (): Promise<undefined> => {
    const { digest } = kept;
    const reasons: string[] = [];
    for (const copyUnchanged of [false, true]) {
      const options = { copyUnchanged, onRetry: ({ message }: Error) => void reasons.push(message) };
      await kept.republish((directory, version) => client.publish(directory, `acme/chat@${version}`, options));
    }
    assert.equal(kept.digest, digest, "the store has the published weights");
    if (against === undefined) assert.match(reasons.join(), /other bytes than its source/);
  };
  let commit = await settle();
  const kinds: readonly (readonly Action[])[] = Object.values(actions);
  const chosen = isReleaseCheck ? [...kinds, ...kinds].flat() : kinds.map((each) => random.pick(each));
  for (const action of random.shuffle(chosen)) {
    if (["flip a bit", "stop a sync", "swap the shards"].includes(action) && !kept.hasOwnManifest) {
      kept.apply("publish");
      commit = await settle();
    }
    await cluster.workers[1]?.process.stop("SIGKILL");
    rmSync(join(cluster.directory, "worker-1"), { recursive: true });
    await cluster.restartWorker(1);
    await untilRegistered([cluster.master], cluster.workers);
    const before = kept.digest;
    const [alias] = await client.aliases.list();
    history.push(action);
    const damaged = action === "garble copies" ? await garbleCopies() : kept.apply(action);
    await start("prod", [before, damaged === undefined ? kept.digest : before]);
    if (kinds[0]?.includes(action)) {
      await settle();
      // The pods of a workload name the commit that it has.
      await start(commit, [before], /directory|volume|Hub/);
      assert.deepEqual((await client.aliases.list())[0]?.history, alias?.history);
    }
    if (damaged !== undefined) {
      await start(kept.newest, [before, undefined], /directory|Hub|gateway|FUSE/);
      await until(`after ${history.join(", ")}, doctor fails`, async () => {
        const findings = checkRollouts({ rollouts: await client.rollouts.list() });
        return (
          against !== undefined ||
          findings.some(({ state, message }) => state === "problem" && message.includes(damaged))
        );
      });
      await start("prod", [before]);
      kept.repair();
    }
    commit = await settle();
    await start("prod", [kept.digest]);
    await start(kept.newest, [kept.digest], /directory|Hub|gateway|volume/);
  }
}

test("an engine reads what its store's owner means, and no damaged byte", {
  skip: whyNoFuse(),
  timeout: 1_800_000,
}, async () => {
  const random = new Random(testSeed());
  const earlier = against === undefined ? undefined : await buildRelease(against);
  const environment = { HEADPOND_HUB_ENDPOINT: "off", HEADPOND_GATEWAYS_S3_ANONYMOUS: "read" };
  const options = {
    environment: { ...environment, NODE_OPTIONS: `--import=${import.meta.resolve("./garbling-copies.ts")}` },
    secure: false,
    s3: true,
    master: { workerTimeout: "30s" },
    worker: () => ({ files: "ready" }),
  };
  await MountStage.with(2, { ...options, ...(earlier && { prefix: () => earlier.prefix ?? [] }) }, async (stage) => {
    const { cluster, namespace } = stage;
    const kubelet = join(cluster.directory, "kubelet");
    mkdirSync(join(kubelet, "plugins_registry"), { recursive: true });
    await namespace.run(["mount", "--bind", "--make-shared", kubelet, kubelet]);
    const node = new CsiNode(cluster, kubelet, environment, { prefix: namespace.prefix, args: [] });
    await node.restartDriver();
    try {
      await runHistory(stage, node, random);
    } finally {
      await node.driver?.process.stop("SIGKILL");
    }
  });
});
