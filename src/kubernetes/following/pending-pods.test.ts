import assert from "node:assert/strict";
import { test } from "node:test";
import { type PodObjects, pendingPods } from "./pending-pods.ts";

const driver = "csi.headpond.dev";
const csi = { driver, volumeAttributes: { model: "acme/chat" } };

function pod(name: string, volume: object = { csi }, more: object = {}) {
  const metadata = { name, namespace: "team", uid: name, creationTimestamp: "2026-01-01T00:00:00Z" };
  return { metadata, spec: { nodeName: "gpu-1", volumes: [{ name: "model", ...volume }] }, ...more };
}

function event(uid: string, text: string, second = 0, volume = "model") {
  const message = `MountVolume.SetUp failed for volume "${volume}" : ${text}`;
  return { involvedObject: { uid }, message, lastTimestamp: `2026-01-01T00:00:0${second}Z` };
}

test("each pod that waits for a model volume gets the cause of the kubelet's latest message, blocked ones first", () => {
  const refused = "rpc error: code = PermissionDenied desc = no grant";
  const objects = {
    pods: [
      ...["new", "granted", "refused", "alone"].map((name) => pod(name)),
      pod("claimed", { persistentVolumeClaim: { claimName: "chat" } }),
      pod("pulling", { csi }, { status: { conditions: [{ type: "PodReadyToStartContainers", status: "True" }] } }),
      pod("unscheduled", { csi }, { spec: { volumes: [{ name: "model", csi }] } }),
      pod("compiling", { csi: { driver, volumeAttributes: { compileCache: "chat" } } }),
      pod("foreign", { csi: { driver: "ebs" } }),
    ],
    events: [
      ...["granted", "refused", "pulling", "foreign"].map((uid) => event(uid, refused)),
      event("granted", "rpc error: code = DeadlineExceeded desc = 40 %", 1),
      event("new", 'secret "x" not found', 0, "other"),
      event("alone", `driver name ${driver} not found in the list of registered CSI drivers`),
      event("claimed", "rpc error: code = ResourceExhausted desc = full", 0, "team-chat"),
    ],
    volumes: [{ metadata: { name: "team-chat" }, spec: { csi, claimRef: { namespace: "team", name: "chat" } } }],
  } as unknown as PodObjects;
  assert.deepEqual(
    pendingPods(objects, driver, 0).map(({ pod: name, cause }) => `${name} ${cause}`),
    [
      "team/refused denied",
      "team/alone no-driver",
      "team/claimed no-space",
      "team/new loading",
      "team/granted loading",
    ],
  );
});

test("a pod that has started without its model is blocked for as long as its load keeps failing", () => {
  const started = pod(
    "early",
    { csi },
    { status: { conditions: [{ type: "PodReadyToStartContainers", status: "True" }] } },
  );
  const delayed = { ...event("early", ""), reason: "ModelDelayed", message: "acme/chat: no such path" };
  const objects = { pods: [started], events: [delayed], volumes: [] } as unknown as PodObjects;
  const after = (ms: number) => pendingPods(objects, driver, Date.parse(delayed.lastTimestamp) + ms);
  assert.partialDeepStrictEqual(after(30_000), [{ cause: "load-failed", detail: delayed.message }]);
  assert.deepEqual(after(600_000), []);
});
