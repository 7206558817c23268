import assert from "node:assert/strict";
import { test } from "node:test";
import { parsePath } from "../path.ts";
import { anonymousCaller, type Caller, type Grant, mayDo, maySee } from "./access.ts";

const grant = (to: string, right: Grant["right"], path: string): Grant => ({ to, right, path: parsePath(path) });
const caller = (name: string, more: Partial<Caller> = {}): Caller => ({ name, groups: [], isPart: false, ...more });
const models = parsePath("/models");
const tiny = parsePath("/models/acme/tiny");

test("a permission implies the lower ones, and covers only the subtree of its path", () => {
  const grants = [grant("alice", "load", "/models/acme")];
  const alice = caller("alice");
  assert.ok(mayDo(alice, "read", tiny, grants));
  assert.ok(mayDo(alice, "load", parsePath("/models/acme"), grants));
  assert.ok(!mayDo(alice, "write", tiny, grants));
  assert.ok(!mayDo(alice, "read", parsePath("/models/acme-secret"), grants));
  assert.ok(!mayDo(alice, "read", models, grants));
  assert.ok(!mayDo(caller("bob"), "read", tiny, grants));
});

test("groups and everyone can have grants, and a user named like a group does not get the group's", () => {
  const grants = [grant("group:research", "read", "/models"), grant("everyone", "read", "/public")];
  assert.ok(mayDo(caller("bob", { groups: ["research"] }), "read", tiny, grants));
  assert.ok(!mayDo(caller("research"), "read", tiny, grants));
  assert.ok(mayDo(anonymousCaller, "read", parsePath("/public/a"), grants));
  assert.ok(!mayDo(anonymousCaller, "read", tiny, grants));
});

test("a scoped token never allows more than its scope or its owner's grants", () => {
  const grants = [grant("alice", "write", "/models")];
  const token = caller("alice", {
    within: [
      { right: "read", path: parsePath("/models/acme") },
      { right: "admin", path: parsePath("/other") },
    ],
  });
  assert.ok(mayDo(token, "read", tiny, grants));
  assert.ok(!mayDo(token, "write", tiny, grants));
  assert.ok(!mayDo(token, "read", parsePath("/models/b"), grants));
  assert.ok(!mayDo(token, "read", parsePath("/other"), grants));
  assert.ok(maySee(token, models, grants), "the way to what it may read");
  assert.ok(!maySee(token, parsePath("/models/b"), grants));
  assert.ok(!maySee(token, parsePath("/other"), grants));
});

test("a cluster node has all permissions", () => {
  assert.ok(mayDo(caller("w1", { isPart: true }), "admin", models, []));
});
