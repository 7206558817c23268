import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Container, V1Pod, V1Volume } from "@kubernetes/client-node";
import { engineOf } from "./pod-engine.ts";

const volumeMounts = ["kernels", "settings"].map((name) => ({ name, mountPath: `/${name}` }));

function engine(container: Partial<V1Container>, pod: V1Pod = {}, volumes: V1Volume[] = []) {
  return engineOf({ ...pod, spec: { containers: [{ name: "main", volumeMounts, ...container }], volumes } }, "kernels");
}

test("arguments in a mounted ConfigMap count by its name", () => {
  const inputs = (name: string) => engine({}, {}, [{ name: "settings", configMap: { name } }]).inputs;
  assert.notDeepEqual(inputs("tp2"), inputs("tp4"));
});

test("an argument from an annotation counts by its value, unless that names a replica or a version", () => {
  const inputs = (key: string, value: string, args = ["-tp", "$(SIZE)"]) => {
    const env = [{ name: "SIZE", valueFrom: { fieldRef: { fieldPath: `metadata.annotations['${key}']` } } }];
    return engine({ args, env }, { metadata: { annotations: { [key]: value } } }).inputs;
  };
  assert.notDeepEqual(inputs("size", "2"), inputs("size", "4"));
  assert.deepEqual(inputs("size", "2", []), inputs("size", "4", []));
  for (const key of ["batch.kubernetes.io/job-completion-index", "headpond.dev/commit"])
    assert.deepEqual(inputs(key, "2"), inputs(key, "4"));
});

test("a pinned image has one digest, whichever a node reports", () => {
  const containerStatuses = [{ name: "main", image: "", imageID: "sha256:local", ready: true, restartCount: 0 }];
  assert.equal(engine({ image: "vllm@sha256:1" }, { status: { containerStatuses } }).imageDigests, "sha256:1");
});
