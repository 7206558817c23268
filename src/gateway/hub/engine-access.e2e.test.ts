/** With access control on, an engine's mirror serves the same repositories as a worker's Hub mirror. */

import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { parsePath } from "../../base/path.ts";
import { connect } from "../../client/connect.ts";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { startFakeHub } from "../../testing/hub/fake-hub.ts";
import { type TestCluster, withCluster, writeModel } from "../../testing/processes/cluster.ts";
import { EngineMirror } from "./engine-mirror.ts";
import { EngineRepositories } from "./engine-repositories.ts";
import type { FetchedLeases } from "./fetched-leases.ts";
import { HubProxy } from "./hub-proxy.ts";

test("read on /hub is enough for the Hub's repositories, unless the cluster has the name", async (t) => {
  const hub = await startFakeHub();
  t.after(() => hub.close());
  const files = { "config.json": "{}" };
  const commit = hub.addCommit("acme/open", files);
  for (const tag of ["v1", "prod"]) hub.addTag("acme/open", tag, commit);
  const data = hub.addCommit("acme/data", files, { kind: "dataset" });
  for (const name of ["acme/hidden", "acme/cached", "Team/sql", "other/base"]) hub.addCommit(name, files);
  const secrets = await mkdtemp(join(tmpdir(), "headpond-test-"));
  t.after(() => rm(secrets, { recursive: true }));
  const environment = {
    HEADPOND_HUB_ENDPOINT: hub.endpoint,
    HEADPOND_HUB_ALLOW: "acme/*",
    HEADPOND_ACCESS_TOKEN_FILE: join(secrets, "node"),
  };
  await writeFile(environment.HEADPOND_ACCESS_TOKEN_FILE, "0123456789abcdef".repeat(4));
  const run = async (cluster: TestCluster): Promise<void> => {
    const { directory, masterAddress: masters } = cluster;
    for (const name of ["acme/hidden", "acme/private", "models--acme--cached"]) {
      await writeModel(join(directory, "store", name), files);
    }
    await using anybody = connect({ masters });
    await anybody.mount("/models", `file://${join(directory, "store")}`);
    await anybody.resolveModel("hf://acme/open");
    await anybody.aliases.set("/models/acme/open@prod", "/models/acme/private");
    await cluster.run("access", "on");
    await cluster.run("access", "grant", "alice", "read", "/hub");
    await using client = connect({ masters, token: (await cluster.run("tokens", "add", "alice")).stdout.trim() });
    const repositories = new EngineRepositories({
      named: [],
      clock: new NodeClock(),
      adapters: { commits: new Map(), onMoved: assert.fail },
    });
    const resolve = async (name: string, revision = "main", kind: "model" | "dataset" = "model"): Promise<string> =>
      (await repositories.resolve({ kind, name }, revision, { client, hubToken: undefined })).commit.commit;

    assert.deepEqual([await resolve("acme/open"), await resolve("acme/open", "v1")], [commit, commit]);
    assert.equal(await resolve("acme/data", "main", "dataset"), data);
    await assert.rejects(resolve("acme/open", "prod"), { code: "denied" });

    // Neither the refusals nor the masters tell a directory of others from one that does not exist.
    const answers = new Set<string>();
    for (const name of ["hidden", "cached", "private", "none"]) {
      answers.add((await resolve(`acme/${name}`).catch(String)).replaceAll(name, "NAME"));
      const snapshot = `/hub/models--acme--${name}/snapshots/${commit}`;
      assert.equal(await client.vacantDirectory(snapshot, "main", {}).catch(() => undefined), undefined);
    }
    assert.equal(answers.size, 1);
    assert.match([...answers].join(), /alice may not/);

    // What the cluster refuses goes to the engine's own Hub, unless the name is the cluster's.
    const clock = new NodeClock();
    const proxy = new HubProxy({ endpoint: hub.endpoint, mayBeMirror: false, outbound: undefined, clock });
    const source = { path: parsePath("/models/team/chat/v1"), version: commit };
    const mirror = new EngineMirror({
      ...{ proxy, clock, refusal: "", adapters: { commits: new Map(), onMoved: assert.fail } },
      named: [{ kind: "model", name: "team/chat", commit, refs: [], source }],
      leases: {} as FetchedLeases,
    });
    const server = new HttpServer({
      ...{ clock, logger: silentLogger },
      handler: (request, response) => mirror.handle("", { client, hubToken: undefined }, request, response),
    });
    t.after(() => Promise.all([server.close(0), proxy.close()]));
    const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
    for (const [name, status] of Object.entries({ "acme/hidden": 403, "Team/sql": 403, "other/base": 200 })) {
      const response = await fetch(`http://127.0.0.1:${port}/api/models/${name}`);
      assert.equal(response.status, status, `${name}: ${await response.text()}`);
    }
  };
  await withCluster(0, run, { environment });
});
