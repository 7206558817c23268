import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { parsePath } from "../../base/path.ts";
import type { ModelsApi } from "../api/models.ts";
import { modelCatalogue } from "./catalogue.ts";

test("listings are kept for an outage only while their models are on the worker", async () => {
  const kept = new Set<string>();
  const client = {
    models: async () => [{ path: "/m/v0", places: [] }],
    revision: async (path: string) => kept.add(path) && { path, files: [] },
    forgetRevision: (path: string) => kept.delete(path),
  } as unknown as ModelsApi;
  const catalogue = modelCatalogue(client, "w1" as WorkerId);
  for (let i = 0; i < 500; i++) {
    await catalogue.files(parsePath(`/m/v${i}`), "commit");
    await catalogue.ready();
  }
  assert.ok(kept.has("/m/v0") && kept.size < 100);
});
