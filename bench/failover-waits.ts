/**
 * The time that a kill of the leader adds to a cached start, a cold start, `publish` and `rollback`, with each journal.
 * Each is a command, run in turns without a fault and with one. The kill comes at the command's start, or partway
 * through it.
 *
 * Conditions: three masters and one worker on loopback, models of 1 MiB in a directory. Raft has the chart's timing.
 */

import { execFile } from "node:child_process";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { MiB } from "../src/base/units.ts";
import { safetensors } from "../src/testing/fixtures/weight-files.ts";
import { MasterGroup } from "../src/testing/processes/master-group.ts";
import { headpondBin } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { chartTiming, restartedVoterMs } from "./lib/headpond-masters.ts";
import { startWorker, withDirectory } from "./lib/processes.ts";
import { type JournalKind, whyNoJournal, withJournal } from "./lib/two-journals.ts";

export const failoverWaits: Benchmark = {
  name: "failover-waits",
  description: "extra time of a start, a publish and a rollback when the leader is killed, vs. the same without a kill",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

/** `prepare` is not timed. */
type Operation = { readonly prepare: () => Promise<unknown>; readonly run: () => Promise<unknown> };

/** When the leader is killed, as a share of the command's usual time. */
const killShares = [0, 0.7, 0.85];

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  for (const kind of ["raft", "zookeeper-directory"] as const) {
    const missing = await whyNoJournal(kind);
    if (missing !== undefined) {
      context.note(`${kind} skipped: ${missing}`);
      continue;
    }
    await withJournal(kind, join(directory, kind), async ({ options }) => {
      await using started = new AsyncDisposableStack();
      const group = started.adopt(new MasterGroup({ ...options, raft: chartTiming }), (each) => each.close());
      await group.found(3);
      const settings = { masters: group.addresses, files: "ready" };
      const worker = await startWorker(options.directory, "", {}, "w1", process.env, settings);
      started.defer(() => worker.process.stop());
      for (const [name, operation] of Object.entries(await operationsOf(group, options.directory))) {
        if (context.only?.startsWith(name) !== false) await measure(context, kind, group, name, operation);
      }
    });
  }
}

async function operationsOf(group: MasterGroup, directory: string): Promise<Record<string, Operation>> {
  const env = { ...process.env, HEADPOND_MASTERS: group.addresses.join(","), HEADPOND_HUB_ENDPOINT: "off" };
  const headpond = (...args: string[]) => promisify(execFile)(process.execPath, [headpondBin, ...args], { env });
  let number = 0;
  const writeModel = async (path: string): Promise<void> => {
    await mkdir(path, { recursive: true });
    await writeFile(join(path, "config.json"), '{"model_type":"llama"}');
    await writeFile(join(path, "model.safetensors"), safetensors([MiB], ++number));
  };
  const store = join(directory, "store");
  const checkpoint = join(directory, "checkpoint");
  const start = (model: string) => headpond("load", model, "--path", "--config", join(directory, "worker-w1.yaml"));
  const publish = () => headpond("publish", checkpoint, "acme/chat", "--wait");
  const publishNext = () => writeModel(checkpoint).then(publish);
  await writeModel(join(store, "acme", "cached"));
  await headpond("mount", "/models", `file://${store}`);
  await headpond(
    "policy",
    "set",
    "chat",
    "--match",
    "/models/acme/chat",
    "--to",
    "all",
    "--keep",
    "3",
    "--alias",
    "prod",
  );
  await publishNext();
  return {
    cached_start: { prepare: () => start("acme/cached"), run: () => start("acme/cached") },
    cold_start: {
      prepare: () => writeModel(join(store, "acme", `cold-${number + 1}`)),
      run: () => start(`acme/cold-${number}`),
    },
    publish: { prepare: () => writeModel(checkpoint), run: publish },
    rollback: { prepare: publishNext, run: () => headpond("rollback", "acme/chat@prod") },
  };
}

async function measure(
  { size, emit, note }: BenchmarkContext,
  kind: JournalKind,
  group: MasterGroup,
  name: string,
  operation: Operation,
): Promise<void> {
  const rounds = bySize(size, { full: 6, quick: 3, smoke: 1 });
  const timed = async (): Promise<number> => {
    const beganMs = performance.now();
    await operation.run();
    return performance.now() - beganMs;
  };
  const usual: number[] = [];
  const killed: number[] = [];
  for (let turn = 0; turn < rounds; turn++) {
    await operation.prepare();
    usual.push(await timed());
    await operation.prepare();
    const leader = await group.leader();
    const killAfterMs = median(usual) * (killShares[turn % killShares.length] ?? 0);
    const [ms] = await Promise.all([timed(), sleep(killAfterMs).then(() => leader.kill())]);
    killed.push(ms);
    note(
      `${kind} ${name}: ${round(usual.at(-1) ?? 0)} ms, and ${round(ms)} ms with a kill at ${round(killAfterMs)} ms`,
    );
    await group.restart(leader);
    await group.settled();
    await sleep(restartedVoterMs);
  }
  const result = {
    system: `headpond-${kind}`,
    unit: "ms",
    runs: rounds,
    conditions: `3 masters and one worker on loopback; ${round(median(usual))} ms without a kill`,
  };
  emit({ ...result, metric: `${name}_extra_ms`, value: round(median(killed) - median(usual)) });
  emit({ ...result, metric: `${name}_extra_max_ms`, value: round(Math.max(...killed) - median(usual)) });
}
