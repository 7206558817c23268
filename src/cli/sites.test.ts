/** What `sites` shows at a site. */

import assert from "node:assert/strict";
import { it } from "node:test";
import { describeHome } from "./sites.ts";

it("says since when a site that is cut off has not reached its home", () => {
  const home = { name: "eu", address: "home:7080", state: "joined" as const, paths: [], problems: [] };
  const nowMs = Date.parse("2026-01-01T12:00:00Z");
  const linkOf = (link: Parameters<typeof describeHome>[1]) => new Map(describeHome(home, link, nowMs));
  assert.equal(linkOf({ silentMs: 5000, problems: [] }).get("link"), "connected");
  const cut = linkOf({ silentMs: 3_600_000, error: "refused", problems: [] });
  assert.equal(cut.get("link"), "no reply since 2026-01-01T11:00:00Z");
  assert.match(cut.get("problem") ?? "", /refused.*Cached models are served/);
});
