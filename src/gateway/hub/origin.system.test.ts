/** Stock clients load a model that only the Hub has, through the mirror: the Hub itself is a fake one. */

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { after, before, test } from "node:test";
import * as javascript from "@huggingface/hub";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { type FakeHub, startFakeHub } from "../../testing/hub/fake-hub.ts";
import { type MemoryGateways, startMemoryGateways } from "../../testing/memory/gateways.ts";
import {
  clientEnvironment,
  digestsBelow,
  findHfClient,
  hfVersions,
  run,
  sha256,
} from "../../testing/processes/hf-clients.ts";

const files: Readonly<Record<string, Uint8Array>> = {
  "config.json": Buffer.from('{"model_type":"bert"}'),
  "model.safetensors": new Random(18).bytes(12 * MiB + 3),
  "onnx/model.onnx": new Random(19).bytes(MiB),
};
const digests = Object.fromEntries(Object.entries(files).map(([name, bytes]) => [name, sha256(bytes)]));
const homes: string[] = [];
let hub: FakeHub;
let world: MemoryGateways;

before(async () => {
  hub = await startFakeHub();
  hub.addCommit("acme/gated", files);
  hub.setTraits("acme/gated", { gated: "auto" });
  hub.addCommit("acme/open", files);
  hub.addTag("acme/open", "v1.0", await commitOf("acme/open"));
  // The cluster has no token of its own.
  world = await startMemoryGateways({ hubOrigin: { endpoint: hub.endpoint, path: "/hub", allow: ["*/*"], deny: [] } });
});
after(async () => {
  await world.close();
  await hub.close();
  for (const home of homes) rmSync(home, { recursive: true, force: true });
});

function newHome(): string {
  const home = mkdtempSync(path.join(tmpdir(), "headpond-hf-"));
  homes.push(home);
  return home;
}

for (const version of hfVersions) {
  test(`huggingface_hub ${version}: a gated model arrives whole with a token that may have it, and not at all with another`, async (context) => {
    const client = await findHfClient(version);
    if ("missing" in client) return context.skip(client.missing);
    const download = (token: string, target: string): ReturnType<typeof run> => {
      const env = { ...clientEnvironment(world.hub, newHome()), HF_TOKEN: token };
      return run(path.join(client.bin, "hf"), ["download", "acme/gated", "--local-dir", target], { env });
    };
    const target = newHome();
    const whole = await download(hub.tokens.good, target);
    assert.equal(whole.exitCode, 0, whole.stderr);
    const arrived = Object.entries(digestsBelow(target)).filter(([name]) => !name.startsWith(".cache/"));
    assert.deepEqual(Object.fromEntries(arrived), digests);
    const refused = await download(hub.tokens.other, newHome());
    assert.notEqual(refused.exitCode, 0);
    assert.match(refused.stdout + refused.stderr, /restricted|gated|authorized|approval/i);
  });
}

test("huggingface_hub: tags are listed and download by name, also after a restart during an outage", async (context) => {
  const client = await findHfClient("2.10.0");
  if ("missing" in client) return context.skip(client.missing);
  const script = `import huggingface_hub as h
assert [tag.name for tag in h.list_repo_refs("acme/open").tags] == ["v1.0"]
print(h.snapshot_download("acme/open", revision="v1.0"))`;
  const download = async (): Promise<void> => {
    const result = await run(path.join(client.bin, "python"), ["-c", script], {
      env: clientEnvironment(world.hub, newHome()),
    });
    assert.equal(result.exitCode, 0, result.stderr);
    assert.deepEqual(digestsBelow(result.stdout.trim()), digests);
  };
  await download();
  context.after(await hub.away());
  await world.cluster.master.restart({ samePort: true });
  await download();
});

test("@huggingface/hub: a snapshot arrives whole, named by the Hub's commit", async () => {
  const target = await javascript.snapshotDownload({ repo: "acme/open", hubUrl: world.hub, cacheDir: newHome() });
  assert.deepEqual(digestsBelow(target), digests);
  const [info] = hub.requestsOf({ path: "/api/models/acme/open" });
  assert.ok(info !== undefined, "the Hub was asked");
  assert.equal(path.basename(target), await commitOf("acme/open"));
});

async function commitOf(name: string): Promise<string> {
  return ((await (await fetch(`${hub.endpoint}/api/models/${name}`)).json()) as { readonly sha: string }).sha;
}
