/** What gateways and the SDK serve while no master is reachable. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { isHeadpondError } from "../base/errors.ts";
import { hubSettingsDefault } from "../base/models/hub-settings.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { startMemoryGateways } from "./memory/gateways.ts";

test("without a master, only immutable content is served", async (t) => {
  const hub = await startFakeHub();
  const commit = hub.addCommit("acme/m", { "model.gguf": "hub", "config.json": "hub" });
  const settings = { ...hubSettingsDefault, endpoint: hub.endpoint, allow: ["acme/m"] };
  const world = await startMemoryGateways({ hub: settings, hubOrigin: settings, workers: [{}], s3Anonymous: "read" });
  t.after(async () => {
    await world.close();
    await hub.close();
  });
  const { client, cluster } = world;
  cluster.put("/models/acme/own/model.gguf", "own");
  await client.resolveModel("acme/m");
  const options = { endpoint: hub.endpoint };
  await client.mount("/models/acme/fixed", `hf://acme/m@${commit}`, { options });
  await client.mount("/models/acme/moving", "hf://acme/m", { options });
  const repository = "/hub/models--acme--m";
  const snapshot = `${repository}/snapshots/${commit}`;
  await client.aliases.set(`${repository}@prod`, snapshot);
  const own = await client.revision("/models/acme/own");
  const lasting = [`${snapshot}/model.gguf`, "/models/acme/fixed/model.gguf"];
  const changing = [
    "/models/acme/own/model.gguf",
    "/models/acme/moving/model.gguf",
    `${repository}/refs/main`,
    `${repository}@prod/config.json`,
  ];
  const urlsOf = (paths: readonly string[]) => paths.flatMap((path) => [world.files + path, world.s3 + path]);
  const served = [
    ...urlsOf(lasting),
    `${world.hub}/acme/m/resolve/${commit}/model.gguf`,
    `${world.hub}/acme/own/resolve/${own.commit}/model.gguf`,
  ];
  const refused = [
    ...urlsOf(changing),
    `${world.hub}/acme/m/resolve/main/model.gguf`,
    `${world.hub}/acme/own/resolve/main/model.gguf`,
    `${world.hub}/api/models/acme/own/tree/main`,
  ];
  const get = async (url: string) => {
    const response = await fetch(url);
    return { status: response.status, text: await response.text() };
  };
  for (const url of [...served, ...refused]) assert.equal((await get(url)).status, 200, url);
  let call = {};
  const lastingReads = [
    ...[...lasting, "/hub", repository, `${repository}/snapshots`].map((path) => () => client.stat(path, call)),
    () => client.revision(snapshot, "main", call),
    () => client.revision("/models/acme/own", own.commit, call),
  ];
  const changingReads = [
    ...changing.map((path) => () => client.stat(path, call)),
    ...changing.map((path) => () => client.open(path, call)),
    () => client.revision("/models/acme/own", "main", call),
    () => client.revision(`${repository}@prod`, "main", call),
    () => client.models(call),
  ];
  for (const read of [...lastingReads, ...changingReads]) await read();
  const opened = await client.open("/models/acme/own/model.gguf");

  await cluster.stopMaster();
  call = { timeoutMs: 100 };
  // The first call finds the masters down, and the others then need not wait for their timeouts.
  await assert.rejects(client.stat("/models", call));
  const [answers, refusals] = await Promise.all([Promise.all(served.map(get)), Promise.all(refused.map(get))]);
  for (const [at, { status }] of answers.entries()) assert.equal(status, 200, String(served[at]));
  for (const [at, { status, text }] of refusals.entries()) {
    assert.ok(status === 503 || status === 429, `${refused[at]}: ${status}`);
    assert.match(text, /no master is reachable.*start the masters/, String(refused[at]));
  }
  await Promise.all(lastingReads.map((read) => read()));
  const isUnavailable = (error: unknown): boolean => isHeadpondError(error, "unavailable");
  await Promise.all(changingReads.map((read) => assert.rejects(read(), isUnavailable)));
  assert.equal(Buffer.from(await opened.read({ position: 0, length: 3 })).toString(), "own");
});
