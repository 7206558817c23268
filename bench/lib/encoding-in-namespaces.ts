/**
 * Runs the cases of the `encoding` benchmark on one pair of regions, inside `runInNamespaces`. Prints one JSON line per
 * case, after it has compared the SHA-256 of the far workers' copies with the store's.
 *
 * Usage: `encoding-in-namespaces.ts RUN_JSON`
 */

import { createHash } from "node:crypto";
import { cp, mkdir, readdir, readFile, rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { JobStatus } from "../../src/base/jobs.ts";
import { mountMemory, until } from "../../src/testing/processes/shaped-cluster.ts";
import { startTwoRegions, type TwoRegions, type TwoRegionsOptions } from "./two-regions.ts";

export type EncodingCase = keyof typeof cases;
export type EncodingRun = Omit<TwoRegionsOptions, "store"> & {
  /** Has the directories `base`, `step1`, `step2`, `instruct` and `random`, as far as the cases need them. */
  readonly models: string;
  readonly cases: readonly EncodingCase[];
};
export type EncodingResult = {
  readonly name: EncodingCase;
  readonly modelBytes: number;
  readonly paidBytes: number;
  readonly dataBytes: number;
  readonly ledgerBytes: number;
  readonly seconds: number;
  /** Of the first model, with curl. All models have its size. */
  readonly plainSeconds: number;
};

/** A model in the store, and the seconds that its load took. */
type Loaded = { readonly name: string; readonly seconds: number };

const far = "region=us-central1";
const jobTimeoutMs = 600_000;
const ledgerTimeoutMs = 5000;

const run = JSON.parse(process.argv[2] ?? "") as EncodingRun;
const store = join(run.directory, "store");

/** Each case relies on what the earlier ones of its run have cached. */
const cases = {
  "cold, no target beside the store": (rig) => load(rig, "base", "acme/chat/v1", { to: far }),
  "next checkpoint": async (rig) => {
    await rig.client.policies.set("run", { match: ["/models/acme/chat"], to: far, freeAfterMs: 0 });
    await untilReady(rig, "acme/chat/v1");
    return rollOut(rig, "step1", "acme/chat/v2");
  },
  "next checkpoint, resharded": (rig) => rollOut(rig, "step2", "acme/chat/v3"),
  cold: (rig) => load(rig, "base", "base", { to: "all" }),
  "fine-tune": (rig) => load(rig, "instruct", "instruct", { to: far, base: "/models/base" }),
  "random bytes": async (rig) => {
    for (const name of ["base", "instruct"]) await rig.client.free(`/models/${name}`).catch(() => {});
    return load(rig, "random", "random", { to: far });
  },
  "bad base": (rig) => load(rig, "instruct", "unrelated", { to: far, base: "/models/random" }),
} satisfies Record<string, (rig: TwoRegions) => Promise<Loaded>>;

/** The directory appears at once, as after an atomic upload. */
async function upload(model: string, name: string): Promise<void> {
  const staged = join(run.directory, "upload");
  await rm(staged, { recursive: true, force: true });
  await cp(join(run.models, model), staged, { recursive: true });
  await rename(staged, join(store, name));
}

async function load(
  rig: TwoRegions,
  model: string,
  name: string,
  options: { to: string; base?: string },
): Promise<Loaded> {
  await upload(model, name);
  const path = `/models/${name}`;
  await until(path, jobTimeoutMs, () => rig.client.stat(path).then(Boolean, () => false));
  const beganMs = performance.now();
  requireSuccess(await (await rig.client.load(path, options)).done());
  return { name, seconds: (performance.now() - beganMs) / 1000 };
}

/** The time counts from the job's planning: the policy's wait for the end of an upload is no part of the transfer. */
async function rollOut(rig: TwoRegions, model: string, name: string): Promise<Loaded> {
  await upload(model, name);
  let job: JobStatus | undefined;
  await until(`load of ${name}`, jobTimeoutMs, async () => {
    job = (await rig.client.jobs({ limit: 1 })).find(({ path }) => path.startsWith(`/models/${name}`));
    return job !== undefined;
  });
  const beganMs = performance.now();
  if (job !== undefined) for await (job of rig.client.watchJob(job.id));
  const seconds = (performance.now() - beganMs) / 1000;
  requireSuccess(job);
  await untilReady(rig, name);
  return { name, seconds };
}

function untilReady({ client }: TwoRegions, name: string): Promise<void> {
  return until(`READY ${name}`, jobTimeoutMs, async () => {
    const versions = await client.policies.versions({ path: "/models/acme/chat" });
    return versions.some(({ path, readyMs }) => path === `/models/${name}` && readyMs !== undefined);
  });
}

function requireSuccess(job: JobStatus | undefined): void {
  if (job?.state !== "succeeded") throw new Error(`the load did not succeed: ${JSON.stringify(job)}`);
}

/** Returns the model's size. */
async function verify(rig: TwoRegions, name: string): Promise<number> {
  let modelBytes = 0;
  for (const file of await readdir(join(store, name))) {
    const bytes = await readFile(join(store, name, file));
    modelBytes += bytes.length;
    const expected = createHash("sha256").update(bytes).digest("hex");
    for (const worker of rig.farWorkers) {
      const found = await rig.sha256(worker, `/models/${name}/${file}`);
      if (found !== expected) throw new Error(`${name}/${file} on ${worker} has SHA-256 ${found}, not ${expected}`);
    }
  }
  return modelBytes;
}

/** Workers report a few seconds after a transfer. A ledger that stays below the link is returned as it is. */
async function settledLedger(rig: TwoRegions, expectedBytes: number): Promise<number> {
  for (const endMs = performance.now() + ledgerTimeoutMs; ; await sleep(200)) {
    const bytes = await rig.ledgerBytes();
    if (bytes >= expectedBytes || performance.now() > endMs) return bytes;
  }
}

mountMemory(run.directory, "12G");
await mkdir(join(store, "acme/chat"), { recursive: true });
const rig = await startTwoRegions({ ...run, store });
let plainSeconds: number | undefined;
for (const name of run.cases) {
  const before = { ledger: await rig.ledgerBytes(), paid: rig.paidBytes(), data: rig.dataBytes() };
  const { name: model, seconds } = await cases[name](rig);
  const paidBytes = rig.paidBytes() - before.paid;
  const dataBytes = rig.dataBytes() - before.data;
  const modelBytes = await verify(rig, model);
  const ledgerBytes = (await settledLedger(rig, before.ledger + 0.99 * dataBytes)) - before.ledger;
  plainSeconds ??= await rig.downloadSeconds(`${model}/model.safetensors`);
  const result: EncodingResult = { name, modelBytes, paidBytes, dataBytes, ledgerBytes, seconds, plainSeconds };
  console.log(JSON.stringify(result));
}
process.exit(0);
