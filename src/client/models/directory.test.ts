import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { exportError, verifyingProblem } from "../../base/models/export-problems.ts";
import type { Path } from "../../base/path.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import { type DirectoryClient, ModelDirectories, type WantedModel } from "./directory.ts";

const path = "/models/acme/chat" as Path;
const worker = "w1" as WorkerId;
const stat = () => Promise.reject(new HeadpondError("not-found", "no such path"));
const checkManifest = async () => undefined;

/** Waits with a timeout of 10 s for a worker that verifies for a minute. Returns the requests to the masters. */
async function wait(context: TestContext, { isUnreachable = false, stopsAtSeconds = 60 }): Promise<number> {
  const clock = new RunningClock();
  context.after(() => clock.stop());
  const beganMs = clock.monotonicMs();
  const seconds = (): number => Math.min(stopsAtSeconds, Math.floor((clock.monotonicMs() - beganMs) / 1000));
  let requests = 0;
  const client = {
    stat,
    checkManifest,
    models: async () => {
      requests++;
      return [
        { path, version: "1", places: [{ worker, state: "READY", ...(seconds() === 60 && { directory: "/d" }) }] },
      ];
    },
    cluster: async () => ({
      workers: [{ id: worker, showsModels: true, problems: [verifyingProblem(path, `${seconds()} of 60`).message] }],
    }),
    leases: {
      awaitExport: async () => {
        if (isUnreachable) throw new HeadpondError("unavailable", "no route to the data port");
        await clock.sleep(2000);
        throw exportError({ code: "verifying", path, message: `in other words: ${seconds()} of 60` });
      },
    },
  } as unknown as DirectoryClient;
  const found = await new ModelDirectories({ client, clock, timeoutMs: 10_000 }).wait({ path } as WantedModel, worker);
  assert.equal(found.directory, "/d");
  return requests;
}

test("a wait at the worker lasts as long as its verification advances, whatever its message says", async (context) => {
  assert.ok((await wait(context, {})) <= 31);
  await assert.rejects(wait(context, { stopsAtSeconds: 30 }), { code: "unavailable", message: /30 of 60/ });
});

test("for a worker whose data port cannot be reached, the masters are polled instead", async (context) => {
  await wait(context, { isUnreachable: true });
  await assert.rejects(wait(context, { isUnreachable: true, stopsAtSeconds: 30 }), { message: /30 of 60/ });
});

test("a start asks the worker again after a failed request, because only that spares it the sync", async (context) => {
  const clock = new RunningClock();
  context.after(() => clock.stop());
  let requests = 0;
  const client = {
    stat,
    checkManifest,
    models: async () => [
      { path, version: "1", places: [{ worker, state: "READY", ...(requests > 1 && { directory: "/d" }) }] },
    ],
    cluster: async () => ({ workers: [{ id: worker, showsModels: true, problems: [] }] }),
    leases: {
      awaitExport: async () => {
        if (++requests === 1) throw new HeadpondError("unavailable", "the connection was reset");
        return "a tag";
      },
    },
  } as unknown as DirectoryClient;
  assert.equal((await new ModelDirectories({ client, clock }).wait({ path } as WantedModel, worker)).directory, "/d");
});

for (const away of ["masters", "worker"]) {
  test(`a wait for a loaded model outlasts a restart of the ${away}, but not a longer outage`, async (context) => {
    const clock = new RunningClock();
    context.after(() => clock.stop());
    const waitThrough = (minutes: number) => {
      const untilMs = clock.monotonicMs() + minutes * 60_000;
      const models = async () => {
        const isBack = clock.monotonicMs() >= untilMs;
        if (!isBack && away === "masters") throw new HeadpondError("unavailable", "no master answers");
        return [{ path, version: "1", places: isBack ? [{ worker, state: "READY", directory: "/d" }] : [] }];
      };
      const client = {
        stat,
        checkManifest,
        models,
        cluster: async () => ({ workers: [] }),
      } as unknown as DirectoryClient;
      return new ModelDirectories({ client, clock }).wait({ path } as WantedModel, worker);
    };
    assert.equal((await waitThrough(2)).directory, "/d");
    await assert.rejects(waitThrough(6), { code: "unavailable", message: /no master answers|no longer attached/ });
  });
}

test("the worker's answer ends a start, before the masters know the directory", async (context) => {
  const clock = new RunningClock();
  context.after(() => clock.stop());
  const client = {
    stat,
    checkManifest,
    models: async () => [{ path, version: "1", subset: "s", places: [{ worker, state: "READY" }] }],
    leases: {
      awaitExport: async (asked: Record<string, string>) => ({
        tag: "t",
        directory: `/${asked["version"]}/${asked["subset"]}`,
      }),
    },
  } as unknown as DirectoryClient;
  const found = await new ModelDirectories({ client, clock }).wait({ path } as WantedModel, worker);
  assert.deepEqual(found, { worker, path, commit: "1", directory: "/1/s" });
});

test("the first unanswered request counts toward the timeout of a wait", async (context) => {
  const clock = new RunningClock();
  context.after(() => clock.stop());
  let requests = 0;
  const models = async () => {
    requests++;
    await clock.sleep(10_000);
    throw new HeadpondError("unavailable", "no master answers");
  };
  const client = { stat, checkManifest, models } as unknown as DirectoryClient;
  const directories = new ModelDirectories({ client, clock, timeoutMs: 10_000 });
  await assert.rejects(directories.wait({ path } as WantedModel, worker), { code: "unavailable" });
  assert.equal(requests, 1);
});
