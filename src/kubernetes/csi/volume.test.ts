import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { AcquireLeaseOptions } from "../../client/leases.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { PodEvent } from "../pod-events.ts";
import { Volume, type VolumeDependencies } from "./volume.ts";

type Options = {
  readonly layersOf?: () => Promise<unknown>;
  readonly warning?: string;
  readonly events?: PodEvent[];
  readonly access?: object;
  readonly waits?: boolean;
  readonly mounts?: object;
};

function makeVolume(
  acquire: (request: AcquireLeaseOptions) => Promise<unknown>,
  { layersOf, warning, events, access, waits = true, mounts }: Options = {},
): Volume {
  const nothing = async (): Promise<void> => {};
  const dependencies = {
    access: {
      admit: async () => ({
        model: { path: "/models/acme/a", name: "acme/a" },
        cached: { worker: "w1", path: "/models/acme/a", version: "c" },
        warning,
      }),
      ...access,
    },
    leases: { acquireVersion: acquire },
    workerAddress: "worker:7080",
    store: { save: nothing },
    mounts: {
      hasModel: async () => false,
      layersOf: layersOf ?? (async () => ({ identity: "layers" })),
      mountModel: nothing,
      mountPlaceholder: nothing,
      markPlaceholder: nothing,
      ...mounts,
    },
    events: { record: (_: unknown, event: PodEvent) => events?.push(event) },
    onMounted: nothing,
    clock: new NodeClock(),
    logger: silentLogger,
  } as unknown as VolumeDependencies;
  const spec = { model: "acme/a", layout: "flat", waits } as const;
  const pod = { namespace: "team", name: "chat", uid: "u", serviceAccount: "default" };
  return new Volume({ format: 1, id: "v", leaseKey: "k", accessHash: "h", target: "/t", pod, spec }, dependencies);
}

test("a volume that waits for a hung drive says so, and can be removed", async () => {
  const call = new AbortController();
  const hang = (): Promise<never> => {
    call.abort();
    return new Promise(() => {});
  };
  const volume = makeVolume(async () => ({ commit: "c", bytes: 1 }), { layersOf: hang });
  await assert.rejects(volume.publish({}, call.signal), { code: "timeout", message: /waiting for the drives/ });
  await volume.retire();
  assert.equal(volume.isPreparing, false);
});

test("a volume's lease ends with the boot, also if it is acquired through a master, so no pod waits for its sync", async () => {
  const requests: AcquireLeaseOptions[] = [];
  const volume = makeVolume(async (request) => {
    requests.push(request);
    if (request.address !== undefined) throw new HeadpondError("unauthenticated", "the worker needs a ticket");
    return { commit: "c", bytes: 1 };
  });
  await volume.publish({}, new AbortController().signal);
  assert.deepEqual(
    requests.map(({ address, kind, endsWithBoot }) => ({ address, kind, endsWithBoot })),
    ["worker:7080", undefined].map((address) => ({ address, kind: "permanent", endsWithBoot: true })),
  );
});

test("a volume is mounted again once when its layers change, but not because 0.12.0 has not recorded them", async () => {
  let [identity, mountCount] = ["first", 0];
  const mounts = {
    hasModel: async () => mountCount > 0,
    mountModel: async () => mountCount++,
    lostFile: async () => {},
  };
  const layersOf = async () => ({ identity });
  const volume = makeVolume(async () => ({ commit: "c", bytes: 1 }), { layersOf, mounts });
  await volume.publish({}, new AbortController().signal);
  const mountsAfter = async (next: string): Promise<number> => {
    identity = next;
    const loss = await volume.findLoss();
    if (loss !== undefined) await volume.mountAgain(loss);
    return mountCount;
  };
  assert.deepEqual([await mountsAfter("second"), await mountsAfter("second")], [2, 2]);
  Object.assign(volume.record, { layers: undefined });
  assert.deepEqual([await mountsAfter("third"), await mountsAfter("fourth")], [2, 3]);
});

test("a pod gets a warning if its model may be outdated, and otherwise none", async () => {
  const warningsOf = async (warning?: string) => {
    const events: PodEvent[] = [];
    const volume = makeVolume(async () => ({ commit: "c", bytes: 1 }), { events, ...(warning && { warning }) });
    await volume.publish({}, new AbortController().signal);
    return events.filter(({ type }) => type === "Warning").map(({ reason, message }) => `${reason} ${message}`);
  };
  assert.deepEqual(await warningsOf("the store is silent"), ["ModelMayBeOutdated acme/a: the store is silent"]);
  assert.deepEqual(await warningsOf(), []);
});

test("a pod that does not wait for its load starts only with the permission and the space", async () => {
  const publish = async (steps: object): Promise<void> => {
    const access = {
      admit: async () => ({ model: { path: "/models/acme/a", name: "acme/a" } }),
      startLoad: async () => 1,
      finishLoad: () => Promise.reject(new HeadpondError("unavailable", "the load has not ended")),
      ...steps,
    };
    const volume = makeVolume(() => assert.fail("leased"), { access, waits: false });
    try {
      await volume.publish({}, new AbortController().signal);
    } finally {
      await volume.retire();
    }
  };
  await publish({});
  for (const [step, code] of Object.entries({ admit: "denied", startLoad: "no-space" } as const))
    await assert.rejects(publish({ [step]: () => Promise.reject(new HeadpondError(code, "refused")) }), { code });
});
