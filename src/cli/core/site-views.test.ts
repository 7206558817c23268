/** A site's row in `models` and `estimate` must not vouch for what an old report or another commit says. */

import assert from "node:assert/strict";
import { it } from "node:test";
import type { Path } from "../../base/path.ts";
import type { SiteView } from "../../base/status/site-reports.ts";
import { estimatesAtSites } from "./site-views.ts";

const model = { path: "/models/a/v1" as Path, version: "c1", bytes: 1000 };
const site = (name: string, commit: string, more: Partial<SiteView> = {}): SiteView => ({
  name,
  paths: ["/models" as Path],
  state: "current",
  ageMs: 0,
  health: { workers: 1, pendingModels: 0, findings: [], waits: [], bytesPerSecond: 100 },
  versions: [{ path: model.path, commit, state: "ready", readyWorkers: 1, wantedWorkers: 1, aliases: [] }],
  ...more,
});

it("shows a model as READY only at sites with a recent report of that commit", () => {
  const sites = [
    site("ready", "c1"),
    site("older", "c0"),
    site("cut", "c1", { state: "silent", ageMs: 60_000 }),
    site("uninvited", "c1", { paths: ["/other" as Path] }),
  ];
  assert.deepEqual(
    estimatesAtSites(sites, model).map(({ site: name, state, seconds }) => [name, state, seconds]),
    [
      ["ready", "READY", 0],
      ["older", "ABSENT", 10],
      ["cut", "SILENT", undefined],
    ],
  );
});
