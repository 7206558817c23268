import assert from "node:assert/strict";
import { test } from "node:test";
import type { HeadpondError } from "../errors.ts";
import type { Path } from "../path.ts";
import { type AliasSwitch, type ModelVersion, parseModelPath, splitAlias } from "./aliases.ts";
import { hubRootDefault } from "./model-roots.ts";
import { versionBefore } from "./version-identity.ts";

test("a model is named by its path, or as at the Hub", () => {
  for (const text of ["acme/chat", "/models/acme/chat", " acme/chat/ ", "/models//acme/chat"])
    assert.equal(parseModelPath(text, hubRootDefault), "/models/acme/chat");
  assert.throws(() => parseModelPath(" ", hubRootDefault), /model name is empty/);
});

test("an alias is a model, @ and a name that is not already a revision", () => {
  assert.deepEqual(splitAlias("/models/acme/chat@prod" as Path), { series: "/models/acme/chat", name: "prod" });
  assert.deepEqual(splitAlias("/models/a@b@eu-1" as Path), { series: "/models/a@b", name: "eu-1" });
  for (const path of ["/models/acme/chat", "/models/@prod", "/models/chat@", "/models/chat@HEAD", "/models/chat@a b"])
    assert.throws(
      () => splitAlias(path as Path),
      (error: HeadpondError) => error.code === "invalid",
      path,
    );
});

test("a second rollback goes further back instead of undoing the first", () => {
  const path = "/models/acme/chat@prod" as Path;
  const version = (name: string): ModelVersion => ({ path: `/models/acme/chat/${name}` as Path });
  const history: AliasSwitch[] = [];
  let target: ModelVersion | undefined;
  const go = (name: string): void => {
    const from = target === undefined ? {} : { from: target };
    target = version(name);
    history.push({ timeMs: 1, by: "me", ...from, to: target });
  };
  const before = (): string | undefined =>
    versionBefore({ path, target: target as ModelVersion, history })
      ?.path.split("/")
      .at(-1);
  go("v1");
  assert.equal(before(), undefined);
  for (const name of ["v2", "v3"]) go(name);
  assert.equal(before(), "v2");
  go("v2");
  assert.equal(before(), "v1");
  go("v4");
  assert.equal(before(), "v2");
  history.splice(0, 4);
  assert.equal(before(), "v2", "also when older switches are forgotten");
});
