import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId, WorkerId } from "../../base/ids.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { leadingTerms } from "../../testing/fixtures/terms.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { StoredJob } from "../state/job-document.ts";
import { KnownWorkers, knownWorkersLimits, readWorkers } from "./known-workers.ts";
import type { RegisteredWorker } from "./worker-registry.ts";

const { steadyMs, forgetMs } = knownWorkersLimits;

class Stage {
  readonly clock = new ManualClock();
  readonly here = new Set<string>();
  document: string | undefined;
  writes = 0;
  readonly known: KnownWorkers;

  constructor() {
    const get = (id: WorkerId): RegisteredWorker | undefined =>
      this.here.has(id) ? ({ id, state: "live" } as RegisteredWorker) : undefined;
    this.known = new KnownWorkers({
      stored: () => (this.document === undefined ? [] : [{ id: 7 as JobId, document: this.document } as StoredJob]),
      proposer: {
        nowMs: () => 0,
        propose: (async ({ document }: { readonly document: string }) => {
          this.document = document;
          this.writes++;
          return { ok: true, jobId: 7 as JobId };
        }) as never,
      },
      registry: { get, all: () => [...this.here].map((id) => get(id as WorkerId) as RegisteredWorker).values() },
      clock: this.clock,
      terms: leadingTerms(this.clock),
    });
  }

  get written(): readonly string[] {
    return readWorkers(this.document ?? "") ?? [];
  }

  async pass(ms: number): Promise<void> {
    for (let at = 0; at < ms; at += 1000) {
      await this.clock.advance(Math.min(1000, ms - at));
      await this.known.refresh();
    }
  }
}

test("long-lived workers are recorded, short-lived ones are not, and long-absent ones are forgotten", async () => {
  const stage = new Stage();
  stage.here.add("w1").add("w2");
  await stage.pass(steadyMs + 2000);
  assert.deepEqual(stage.written, ["w1", "w2"]);
  stage.here.add("w3");
  await stage.pass(steadyMs / 2);
  stage.here.delete("w3");
  stage.here.delete("w2");
  await stage.pass(forgetMs / 2);
  assert.deepEqual([stage.written, stage.known.missing(), stage.writes], [["w1", "w2"], ["w2"], 1]);
  await stage.pass(forgetMs);
  assert.deepEqual([stage.written, stage.known.missing(), stage.writes], [["w1"], [], 2]);
  await stage.pass(10 * forgetMs);
  assert.equal(stage.writes, 2, "nothing changes, nothing is written");
});

test("a master that was restarted plans no load before the workers that it had are back", async () => {
  const master = await TestMaster.start({ virtual: true, limits: { settleMs: 1, settleMaxMs: 60_000 } });
  master.memory.put("model/a", new Uint8Array(100));
  await master.mount();
  const { load, planLoad } = masterService.methods;
  // The state of a cluster that has run for a while.
  const document = JSON.stringify({ format: 1, kind: "workers", workers: ["w1", "w2"] });
  await master.journal.propose(encodeCommand({ kind: "put-job", document, timeMs: master.clock.wallMs() }));
  const first = await FakeWorker.attach(master, { id: "w1" });
  const second = await FakeWorker.attach(master, { id: "w2" });
  await master.until("both are planned for", async () => {
    const { workers } = await master.client.call(planLoad, { path: "/m/model", to: "all" });
    return workers.length === 2 ? true : undefined;
  });
  await master.restart();
  await first.reattach();
  let isPlanned = false;
  const asked = master.client.call(load, { path: "/m/model", to: "all" }).then(({ plan }) => {
    isPlanned = true;
    return plan;
  });
  await master.clock.sleep(300);
  assert.ok(!isPlanned, "one of the two has not come back");
  await second.reattach();
  assert.deepEqual((await asked).workers, ["w1", "w2"]);
  const { jobs } = await master.client.call(masterService.methods.jobs, {});
  assert.equal(jobs.length, 1, "the list of workers is no job");
  await Promise.all([first.close(), second.close()]);
  await master.close();
});
