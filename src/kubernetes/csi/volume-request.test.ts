import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { isHeadpondError } from "../../base/errors.ts";
import { testSeed } from "../../testing/seed.ts";
import { parsePublishRequest } from "./volume-request.ts";

const tokensKey = "csi.storage.k8s.io/serviceAccount.tokens";

function parse(volumeContext: Record<string, string>, secrets: Record<string, string> = {}) {
  return parsePublishRequest({
    volumeId: "v",
    targetPath: "/t/",
    volumeCapability: { mount: {} },
    volumeContext,
    secrets,
  });
}

test("spacing, case, order and empty attributes do not change a volume", () => {
  const clean = parse({ model: "a/b", include: "*.json,onnx", layout: "hub", wait: "false" });
  const odd = parse({
    model: " a/b\n",
    include: "onnx/ ,,\n *.json\n",
    exclude: "",
    weights: " ",
    layout: "Hub",
    wait: "False",
  });
  assert.deepEqual(odd, clean);
  assert.deepEqual(clean.spec, {
    model: "a/b",
    selection: { include: ["*.json", "onnx"] },
    layout: "hub",
    waits: false,
  });
  assert.deepEqual(parse({ model: "a/b" }).spec, { model: "a/b", layout: "flat", waits: true });
  assert.deepEqual(parse({ model: "a/b", mode: "eager" }), parse({ model: "a/b" }));
  const lazy = { model: "a/b", layout: "flat", waits: false, isLazy: true };
  for (const wait of ["", "false"]) assert.deepEqual(parse({ model: "a/b", mode: " Lazy", wait }).spec, lazy);
});

test("a mistake in the attributes is named, with the correct form", () => {
  assert.throws(() => parse({}), /attribute model is missing/);
  assert.throws(
    () => parse({ model: "a/b", Weights: "auto" }),
    /unknown volume attribute "Weights": use model, include/,
  );
  assert.throws(() => parse({ model: "a/b", layout: "tree" }), /layout is "tree": use flat or hub/);
  assert.throws(() => parse({ model: "a/b", mode: "fuse" }), /mode is "fuse": use eager or lazy/);
  assert.throws(() => parse({ model: "a/b", mode: "lazy", wait: "true" }), /does not wait/);
  assert.throws(() => parse({ model: "a/b", weights: "best" }), /best/);
  assert.throws(() => parse({ model: "a/b" }, { password: "hf_secret" }), /HF_TOKEN; it has password$/);
});

test("tokens are found among the attributes or the secrets, and errors never quote them", () => {
  const tokens = { [tokensKey]: JSON.stringify({ vault: { token: "other" }, headpond: { token: "jwt" } }) };
  const expected = { token: "jwt", hubToken: "hf_x" };
  assert.deepEqual(parse({ model: "a/b", ...tokens }, { HF_TOKEN: "hf_x\n", token: "other" }).credentials, expected);
  assert.deepEqual(parse({ model: "a/b" }, { ...tokens, token: "hf_x" }).credentials, expected);
  assert.throws(
    () => parse({ model: "a/b", [tokensKey]: "eyJsecret" }),
    (error: Error) => !error.message.includes("eyJ"),
  );
});

test("any attributes give a volume or the error invalid", async () => {
  const keys = fc.constantFrom(
    "model",
    "include",
    "exclude",
    "weights",
    "layout",
    "wait",
    "mode",
    "__proto__",
    tokensKey,
  );
  const values = fc.oneof(fc.string({ unit: "binary" }), fc.json(), fc.constantFrom("auto", "hub", "true", "lazy"));
  await fc.assert(
    fc.property(fc.dictionary(keys, values), (attributes) => {
      try {
        return parse(Object.fromEntries([["model", "a/b"], ...Object.entries(attributes)])).spec.model !== "";
      } catch (error) {
        return isHeadpondError(error, "invalid");
      }
    }),
    { seed: testSeed(36), numRuns: 300 },
  );
});
