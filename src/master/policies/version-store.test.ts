import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { leadingTerms } from "../../testing/fixtures/terms.ts";
import type { StoredDocumentsParts } from "./stored-documents.ts";
import { VersionStore } from "./version-store.ts";

test("when there is no space for another model, those that are gone are forgotten", async () => {
  const settings = new Map<string, string>();
  let nowMs = 1000;
  const parts = {
    terms: leadingTerms(),
    documents: () => ({
      setting: (key: string) => settings.get(key),
      settings: (prefix: string, limit: number) =>
        [...settings]
          .filter(([key]) => key.startsWith(prefix))
          .slice(0, limit)
          .map(([key, value]) => ({ key, value })),
    }),
    proposer: {
      nowMs: () => nowMs,
      propose: async ({ key, value }: { key: string; value: string | null }) => {
        if (value === null) settings.delete(key);
        else settings.set(key, value);
        return { ok: true };
      },
    },
  } as unknown as StoredDocumentsParts;
  const there = new Set(["/m/a", "/m/b", "/m/c"]);
  const store = new VersionStore({
    ...parts,
    earlier: { contentsOf: () => undefined },
    isThere: (path) => there.has(path),
    seriesMax: 3,
  });
  const publish = (path: string): Promise<void> => store.published(path as Path, path as Path, "1");
  for (const path of there) await publish(path);
  await assert.rejects(publish("/m/d"), /cannot store more than 3 entries of kind versions/);
  there.delete("/m/b");
  nowMs += 60_000;
  await publish("/m/d");
  assert.deepEqual([...settings.keys()].sort(), ["versions//m/a", "versions//m/c", "versions//m/d"]);
});
