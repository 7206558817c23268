import assert from "node:assert/strict";
import { test } from "node:test";
import { artifactKey } from "../../artifacts/artifact-key.ts";
import type { ArtifactSet } from "../../artifacts/artifact-sets.ts";
import type { Path } from "../../base/path.ts";
import { connect } from "../../client/connect.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { outdatedSets } from "./outdated-sets.ts";

const key = artifactKey({ engine: "vllm-0.12", gpu: "H100", layout: "tp4" });
const savedMs = 1000;
const setOf = (name: string, commit: string): ArtifactSet => {
  const model = `/models/acme/${name}` as Path;
  return { path: `/artifacts${model}/${commit}/x` as Path, model, commit, key, sizeBytes: 1, savedMs };
};

test("only sets of versions that can no longer be requested are outdated", async () => {
  const cluster = await MemoryCluster.start();
  const client = connect({ masters: cluster.masters });
  const { signal } = new AbortController();
  try {
    const write = async (name: string, content: string): Promise<string> => {
      cluster.put(`/models/acme/${name}/model.safetensors`, content);
      return (await client.revision(`/models/acme/${name}`)).commit;
    };
    const outdated = async (sets: readonly ArtifactSet[], beforeMs = savedMs + 1): Promise<readonly string[]> =>
      (await outdatedSets(client, sets, beforeMs, signal)).map(({ commit }) => commit);
    const first = await write("chat", "first");
    await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat", { check: false });
    const second = await write("chat", "second");
    const third = await write("chat", "third");
    const sets = [first, second, third].map((commit) => setOf("chat", commit));
    assert.deepEqual(await outdated(sets), [second], "production is at the first");
    assert.deepEqual(await outdated(sets, savedMs), [], "they were saved a moment ago");
    await client.aliases.remove("/models/acme/chat@prod");
    assert.deepEqual(await outdated(sets), [first, second]);
    assert.deepEqual(await outdated([setOf("gone", first)]), [], "the store may only be away");
    assert.deepEqual(await outdated([setOf("gone", "any")]), ["any"], "a shared set is judged by its use alone");
    assert.deepEqual(await outdated([{ ...setOf("chat", "any"), usedMs: savedMs + 1 }]), []);
    await client.mkdir("/models/acme/empty", { recursive: true });
    assert.deepEqual(await outdated([setOf("empty", first)]), [], "so it may if its directory is there");
  } finally {
    await client.close();
    await cluster.close();
  }
});
