/** The fields of a `CachedModel` that concern sites, from the resource to the stored policy. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { type AccessState, connect } from "../../client/connect.ts";
import { silentLogger } from "../../io/logger.ts";
import type { CachedModelSpec } from "../../kubernetes/controller/cached-model.ts";
import { applyPolicies } from "../../kubernetes/controller/model-policies.ts";
import { TestMaster } from "../fixtures/master.ts";

test("each change of sites, siteTo or waitForSitesSeconds reaches the policy, and a bad one keeps it", async (t) => {
  const master = await TestMaster.start();
  const client = connect({ masters: [master.master.addresses.rpc] });
  t.after(() => client.close().then(() => master.close()));
  const apply = async (fields: Partial<CachedModelSpec>) => {
    const metadata = { name: "chat", namespace: "team", uid: "1", generation: 1 };
    const resource = { metadata, spec: { model: "acme/chat", ...fields } };
    const applied = await applyPolicies([resource], {
      policies: client.policies,
      access: { isOn: false, grants: [] } as unknown as AccessState,
      resolved: () => "/models/acme/chat" as Path,
      logger: silentLogger,
      signal: t.signal,
    });
    const [{ sites, siteTo, waitForSitesMs } = {}] = await client.policies.list();
    return { stored: [sites, siteTo, waitForSitesMs], isRefused: applied.get(resource) instanceof HeadpondError };
  };
  const steps: [Partial<CachedModelSpec>, unknown[]][] = [
    [{}, [undefined, undefined, undefined]],
    [{ sites: [] }, [[], undefined, undefined]],
    [{ sites: ["eu"] }, [["eu"], undefined, undefined]],
    [{ sites: ["eu"], siteTo: "2" }, [["eu"], "2", undefined]],
    [{ sites: ["eu"], siteTo: "2", waitForSitesSeconds: 60 }, [["eu"], "2", 60_000]],
  ];
  for (const [fields, stored] of steps) assert.deepEqual(await apply(fields), { stored, isRefused: false });
  assert.deepEqual(await apply({ siteTo: "=,=" }), { stored: [["eu"], "2", 60_000], isRefused: true });
});
