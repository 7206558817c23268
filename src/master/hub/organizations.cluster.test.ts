import assert from "node:assert/strict";
import { test } from "node:test";
import { clusterWithClient } from "../../testing/fixtures/published.ts";
import { StoredDocuments } from "../policies/stored-documents.ts";

test("when no further organization can be recorded, the present ones count, and a store can be unmounted", async (context) => {
  const { cluster, client } = await clusterWithClient(context);
  context.mock.getter(StoredDocuments.prototype, "isFull", () => true);
  cluster.put("/models/acme/chat/model.safetensors", "ours");
  await client.revision("/models/acme/chat");
  await assert.rejects(client.stat("/models/acme/other"), (error: { details?: object }) => {
    return "isReserved" in (error.details ?? {});
  });
  await client.unmount("/models");
});
