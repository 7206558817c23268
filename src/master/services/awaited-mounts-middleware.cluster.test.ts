import assert from "node:assert/strict";
import { test } from "node:test";
import { parsePath } from "../../base/path.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";
import { requireMounted } from "./awaited-mounts-middleware.ts";

const mount = { path: "/models/acme", uri: "memory://test" };
const declared = { entries: () => ({ [mount.path]: "" }) };
const missing = {
  "declared mount": { declared, membership: { awaitedPaths: [] } },
  home: { declared: { entries: () => ({}) }, membership: { awaitedPaths: [parsePath(mount.path)] } },
};

for (const [what, sources] of Object.entries(missing)) {
  test(`a name is unavailable, and not the Hub's, while its ${what} is missing`, async (t) => {
    const master = await TestMaster.start({ virtual: true });
    t.after(() => master.close());
    const parts = { ...sources, namespace: master.namespace, hubRoot: parsePath("/models") };
    assert.throws(() => requireMounted("/models/acme/chat", parts), { code: "unavailable", message: new RegExp(what) });
    requireMounted("/models/other/chat", parts);
    await master.client.call(masterService.methods.mount, mount);
    requireMounted("/models/acme/chat", parts);
  });
}
