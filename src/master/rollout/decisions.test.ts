import assert from "node:assert/strict";
import { test } from "node:test";
import type { Policy } from "../../base/models/policies.ts";
import type { Path } from "../../base/path.ts";
import { decide, type NameUse } from "./decisions.ts";
import { demandsOfPolicy, newFirst } from "./demands.ts";
import type { NameLoads } from "./name-loads.ts";
import type { Governing, Version } from "./versions.ts";

const series = "/m/chat" as Path;

/** The versions that a policy with `freeAfterMs` 0 frees. `*`: it was seen to become READY. */
function leaving(versions: readonly string[], policy: Partial<Policy>): string {
  const all = versions.map((name, i): Version => {
    const path = `${series}/${name.replace("*", "")}` as Path;
    const readyMs = name.endsWith("*") ? i : undefined;
    return { series, path, commit: "1", files: [], isCurrent: true, publishedMs: i, readyMs, isAliased: false };
  });
  const governing = { rule: { policy: { freeAfterMs: 0, ...policy }, patterns: [], spread: undefined }, rivals: [] };
  const line = { series, governing: governing as unknown as Governing, versions: all };
  return decide(line, { nowMs: 1000, lacksSpace: () => false })
    .leaving.map(({ path }) => path.slice(series.length + 1))
    .join();
}

test("a policy keeps the configured number of versions, including those that predate it", () => {
  assert.equal(leaving(["v1*", "v2*", "v3*"], { keep: 2 }), "v1");
  assert.equal(leaving(["v1", "v2", "v3*"], { keep: 2 }), "v1");
  assert.equal(leaving(["v1", "v2", "v3*"], { keep: 1 }), "v1,v2");
  assert.equal(leaving(["v1", "v2*", "v3", "v4*"], { keep: 2 }), "v1,v3", "v3 was replaced before it was READY");
  assert.equal(leaving(["v1", "v2", "v3", "v4", "v5", "v6*"], { keep: 8 }), "");
  assert.equal(leaving(["v1*", "v2"], { keep: 1 }), "", "until the newest is READY");
  assert.equal(leaving(["v1", "v2", "v3*"], { keep: 3, ttlMs: 999 }), "v1,v2", "their time is over");
});

test("a served version is loaded before one that is only preloaded, but after the next one", () => {
  const order = (uses: Record<string, NameUse>): string => {
    const versions = ["v1", "v2"].map((commit, i): Version => {
      const shared = { series, commit, files: [], isCurrent: true, publishedMs: i };
      return { ...shared, path: `${series}/${commit}` as Path, readyMs: [0][i], isAliased: commit in uses };
    });
    const governing = { rule: { policy: {}, patterns: [], spread: {} }, rivals: [] } as unknown as Governing;
    const inputs = { nowMs: 1000, lacksSpace: () => false, useOf: ({ commit }: Version) => uses[commit] };
    const loads = { areasOf: () => [{ workers: new Set(), copies: 1 }] } as unknown as NameLoads;
    return newFirst(demandsOfPolicy(decide({ series, governing, versions }, inputs), loads))
      .map(({ path }) => path.slice(series.length + 1))
      .join();
  };
  assert.equal(order({ v1: "served" }), "v1,v2");
  assert.equal(order({ v1: "served", v2: "next" }), "v2,v1");
});
