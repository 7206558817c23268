import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../path.ts";
import type { Grant, Right } from "./access.ts";
import { Audiences, type ScopedToken } from "./audiences.ts";

function areEqual(grants: string, ...tokens: ScopedToken[]): boolean {
  const parsed = grants.split(", ").map((text) => text.split(" "));
  const audiences = new Audiences(({ id }) => (id === "expired" ? 5 : 6));
  for (const [to, right, path] of parsed) audiences.changeGrant("add", { to, right, path } as Grant);
  for (const each of tokens) audiences.changeToken("add", each);
  const [x, y] = [audiences.of("/m/x/f" as Path, 5), audiences.of("/m/y/f" as Path, 5)];
  const hasEqualText = (["readers", "writers"] as const).every((role) => x.format(role) === y.format(role));
  assert.deepEqual([x.hasUsersOf(y), y.hasUsersOf(x)], [hasEqualText, hasEqualText]);
  return hasEqualText;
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

test("a scoped token divides an audience, unless it has expired, or a reader or an outsider has made it", () => {
  const grants = "a write /m, b read /m";
  assert.ok(!areEqual(grants, token("a", "a", "write")));
  assert.ok(!areEqual(grants, token("b", "admin", "read")));
  assert.ok(areEqual(grants, { ...token("a", "a", "write"), id: "expired" }));
  assert.ok(areEqual(grants, token("b", "b", "write")));
  assert.ok(areEqual(grants, token("c", "admin", "write")));
});
