import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../path.ts";
import type { Grant, Right } from "./access.ts";
import { Audiences, formatAudience, type ScopedToken } from "./audiences.ts";

function areEqual(grants: string, ...tokens: ScopedToken[]): boolean {
  const parsed = grants.split(", ").map((text) => text.split(" "));
  const audiences = new Audiences(
    parsed.map(([to, right, path]) => ({ to, right, path }) as Grant),
    tokens,
  );
  return formatAudience(audiences.of("/m/x/f" as Path)) === formatAudience(audiences.of("/m/y/f" as Path));
}

const token = (name: string, madeBy: string, right: Right): ScopedToken => ({
  id: "t",
  name,
  madeBy,
  groups: [],
  within: [{ right, path: "/m/x" as Path }],
});

test("the same readers and writers are one audience, through whichever grants", () => {
  for (const grants of [
    "a write /m",
    "a write /m/x, a admin /m/y",
    "a read /m, a load /m/x",
    "everyone read /, b read /m/x",
    "b read /m/xx",
  ])
    assert.ok(areEqual(grants), grants);
});

test("one more reader or writer is another audience", () => {
  for (const grants of ["a write /m, b read /m/x", "a read /m, a write /m/x/f", "everyone read /, group:b write /m/y"])
    assert.ok(!areEqual(grants), grants);
});

test("a scoped token divides an audience, unless a reader or an outsider has made it", () => {
  const grants = "a write /m, b read /m";
  assert.ok(!areEqual(grants, token("a", "a", "write")));
  assert.ok(!areEqual(grants, token("b", "admin", "read")));
  assert.ok(areEqual(grants, token("b", "b", "write")));
  assert.ok(areEqual(grants, token("c", "admin", "write")));
});
