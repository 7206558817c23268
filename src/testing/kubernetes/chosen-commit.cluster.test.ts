import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { hubRootDefault } from "../../base/models/model-roots.ts";
import { connect } from "../../client/connect.ts";
import { silentLogger } from "../../io/logger.ts";
import { ModelAccess } from "../../kubernetes/csi/model-access.ts";
import { clusterWithClient, modelFiles, versionPath } from "../fixtures/published.ts";

test("a cold node loads the commit of its pod, although the load finds the directory changed", async (context) => {
  const { cluster, client, load } = await clusterWithClient(context);
  for (const [name, content] of Object.entries(modelFiles)) cluster.put(`${versionPath}/${name}`, content);
  await load();
  const { commit = "" } = (await client.aliases.set("/models/acme/chat@prod", versionPath)).target;
  await cluster.addWorker();
  const access = new ModelAccess({
    node: client,
    connectAs: () => connect({ masters: cluster.masters }),
    worker: async () => "w2" as WorkerId,
    hubRoot: hubRootDefault,
    clock: cluster.master.clock,
    logger: silentLogger,
  });
  const { signal } = context;
  const spec = { model: "acme/chat@prod", commit, layout: "flat", waits: true } as const;
  const { model } = await access.admit(spec, {}, signal);
  cluster.put(`${versionPath}/config.json`, '{"changed":true}');
  const job = await access.startLoad(spec, model, { as: "node" }, signal);
  const loaded = await access.finishLoad(spec, model, job, { signal, onProgress: async () => {} });
  assert.equal(loaded.version, commit);
});
