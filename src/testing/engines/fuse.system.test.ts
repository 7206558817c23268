import assert from "node:assert/strict";
import { test } from "node:test";
import { whyNoFuse } from "../fuse/mount-namespace.ts";
import { MountStage } from "../fuse/mount-stage.ts";
import { filesOf } from "./engine-node.ts";
import { findLlamaCpp } from "./install.ts";

test("llama.cpp answers a completion from a cold mount", { skip: whyNoFuse(), timeout: 1_800_000 }, async (t) => {
  const llama = await findLlamaCpp();
  if ("missing" in llama) return t.skip(llama.missing);
  const files = Object.entries(filesOf(llama.model));
  const parts = files.filter(([name]) => name.includes("Q8_0")).sort(([a], [b]) => (a < b ? -1 : 1));
  const partsBytes = parts.reduce((sum, [, bytes]) => sum + bytes.length, 0);
  await MountStage.with(1, {}, async (stage) => {
    for (const passthrough of ["on", "off"]) {
      for (const [name, bytes] of files) stage.origin.put(`acme/${passthrough}/${name}`, bytes);
      const { directory } = await stage.mount(`acme/${passthrough}`, "-o", `passthrough=${passthrough}`);
      const before = stage.origin.sentBytes;
      const answer = await stage.namespace.run([
        ...[`${llama.bin}/llama-completion`, "--offline", "--model", `${directory}/${parts[0]?.[0]}`],
        ...["--prompt", "The capital of France is", "-no-cnv", "-n", "3", "--temp", "0", "--threads", "1", "-c", "256"],
      ]);
      assert.match(answer, /Paris/);
      await stage.loaded();
      assert.equal(stage.origin.sentBytes - before, partsBytes, "one quantization is fetched, once");
    }
  });
});
