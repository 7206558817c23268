import assert from "node:assert/strict";
import { test } from "node:test";
import { modelUses } from "./workloads.ts";

test("a compile cache volume is no use of a model", () => {
  const driver = "csi.headpond.dev";
  const volumes = [
    { name: "kernels", csi: { driver, volumeAttributes: { compileCache: "chat" } } },
    { name: "model", csi: { driver, volumeAttributes: { model: "acme/chat@prod" } } },
  ];
  assert.deepEqual(modelUses({ spec: { containers: [], volumes } }), [
    { volume: "model", name: "acme/chat@prod", commit: undefined },
  ]);
});
