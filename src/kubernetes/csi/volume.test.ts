import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { AcquireLeaseOptions } from "../../client/leases.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { Volume, type VolumeDependencies } from "./volume.ts";

test("a volume's lease ends with the boot, also if it is acquired through a master, so no pod waits for its sync", async () => {
  const requests: AcquireLeaseOptions[] = [];
  const acquire = async (request: AcquireLeaseOptions) => {
    requests.push(request);
    if (request.address !== undefined) throw new HeadpondError("unauthenticated", "the worker needs a ticket");
    return { commit: "c", bytes: 1 };
  };
  const nothing = async (): Promise<void> => {};
  const dependencies = {
    access: {
      admit: async () => ({
        model: { path: "/models/acme/a", name: "acme/a" },
        cached: { worker: "w1", path: "/models/acme/a", version: "c" },
      }),
    },
    leases: { acquireVersion: acquire },
    workerAddress: "worker:7080",
    store: { save: nothing },
    mounts: { hasModel: async () => false, layersOf: nothing, mountModel: nothing, markPlaceholder: nothing },
    onMounted: nothing,
    clock: new NodeClock(),
    logger: silentLogger,
  } as unknown as VolumeDependencies;
  const spec = { model: "acme/a", layout: "flat", waits: true } as const;
  const volume = new Volume(
    { format: 1, id: "v", leaseKey: "k", accessHash: "h", target: "/t", pod: undefined, spec },
    dependencies,
  );
  await volume.publish({}, new AbortController().signal);
  assert.deepEqual(
    requests.map(({ address, kind, endsWithBoot }) => ({ address, kind, endsWithBoot })),
    ["worker:7080", undefined].map((address) => ({ address, kind: "permanent", endsWithBoot: true })),
  );
});
