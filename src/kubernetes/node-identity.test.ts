import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { loadConfig } from "../base/config-loader.ts";
import { checkLabels, labelsMax } from "../base/labels.ts";
import { parsePlace } from "../base/place.ts";
import { testSeed } from "../testing/seed.ts";
import { isInitialized, labelsOfNode, placeOfNode } from "./node-identity.ts";

const fallback = parsePlace("lab/basement/rack1/unknown");

test("the location comes from the provider and the topology labels, or else from the setting", () => {
  const labels = { "topology.kubernetes.io/region": "us-central1", "topology.kubernetes.io/zone": "us-central1-a" };
  const place = (providerID: string, given: Record<string, string>): string =>
    placeOfNode({ metadata: { name: "gpu-1.internal", labels: given }, spec: { providerID } }, fallback);
  assert.equal(place("gce://project/us-central1-a/gpu-1", labels), "gcp/us-central1/us-central1-a/gpu-1.internal");
  assert.equal(place("k3s://gpu-1", labels), "lab/us-central1/us-central1-a/gpu-1.internal");
  assert.equal(place("", { "topology.kubernetes.io/zone": "" }), "lab/basement/rack1/gpu-1.internal");
});

test("a Node counts only after its cloud provider has initialized it", () => {
  const taints = [{ key: "node.cloudprovider.kubernetes.io/uninitialized", effect: "NoSchedule" }];
  assert.deepEqual([isInitialized({ spec: { taints } }), isInitialized({})], [false, true]);
});

test("a worker inherits its Node's labels, except Headpond's own, and within the limit", () => {
  const features = Array.from({ length: labelsMax }, (_, i) => [`feature.node.kubernetes.io/f${i}`, "true"] as const);
  const labels = {
    ...Object.fromEntries(features),
    pool: "a",
    "z.example/gpu": "H100",
    "model.headpond.dev/a.b": "ready",
  };
  const found = checkLabels(labelsOfNode({ metadata: { labels } }, { pool: "b" }));
  assert.deepEqual(
    Object.entries(found).filter(([key]) => !key.startsWith("feature.")),
    [
      ["pool", "b"],
      ["z.example/gpu", "H100"],
    ],
  );
});

test("worker.labels reads valid labels from a variable, and names an invalid one", async () => {
  const parse = (text: string) => loadConfig({ environment: { HEADPOND_WORKER_LABELS: text } }).config["worker.labels"];
  const key = fc.stringMatching(/^([a-z]{1,9}\.[a-z]{2}\/)?[A-Za-z]([\w.-]{0,9}[a-z])?$/);
  const value = fc.stringMatching(/^([A-Z0-9]([\w.-]{0,9}[a-z])?)?$/);
  const survives = (labels: Record<string, string>): void =>
    assert.deepEqual(
      parse(
        Object.entries(labels)
          .map((pair) => pair.join("="))
          .join(", "),
      ),
      { ...labels },
    );
  await fc.assert(fc.property(fc.dictionary(key, value), survives), { seed: testSeed(36), numRuns: 50 });
  for (const text of ["gpu=H 100", "-gpu=a", "a/b/c=d", `gpu=${"a".repeat(64)}`])
    assert.throws(() => parse(text), /not a valid label/);
});

test("a cordon, a termination notice or a deletion marks the worker as leaving, and no Node label does", () => {
  const isMarked = (node: Parameters<typeof labelsOfNode>[0]): boolean =>
    "headpond.dev/leaving" in labelsOfNode(node, {});
  const tainted = (key: string) => ({ spec: { taints: [{ key, effect: "NoSchedule" }] } });
  const leaving = [
    { spec: { unschedulable: true } },
    tainted("karpenter.sh/disrupted"),
    { metadata: { deletionTimestamp: new Date() } },
  ];
  assert.deepEqual(leaving.map(isMarked), [true, true, true]);
  const staying = [tainted("nvidia.com/gpu"), { metadata: { labels: { "headpond.dev/leaving": "true" } } }];
  assert.deepEqual(staying.map(isMarked), [false, false]);
});
