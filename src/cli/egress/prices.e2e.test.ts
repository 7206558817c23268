/** Prices as an operator types them, against a master in this process. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";

const { runCli } = reusedCli();

test("prices can be set in common spellings, shown as they apply, and removed", { timeout: 60_000 }, async () => {
  const master = await TestMaster.start();
  await master.mount({ place: "us-east-1" });
  const worker = await FakeWorker.attach(master, { id: "w1", place: "gcp/us-central1/a/gpu-1" });
  const run = async (...words: string[]) => {
    const masters = `127.0.0.1:${master.master.rpcAddress.port}`;
    const { code, stdout, stderr } = await runCli(["egress", "prices", ...words, "--masters", masters], ".");
    return { code, stdout, stderr };
  };
  try {
    const [publicPrice, typo, nonsense] = await Promise.all([
      run(),
      run("set", "aws/us-esat-1", "*", "1c"),
      run("set", "aws", "gcp", "90"),
    ]);
    assert.match(publicPrice.stdout, /aws\/us-east-1 +gcp\/us-central1 +\$0\.0838 +public price/);
    assert.match(typo.stderr, /no worker and no under store .* in aws\/us-esat-1; do you mean aws\/us-east-1\?/);
    assert.equal(nonsense.code, 2);
    assert.match(nonsense.stderr, /is this a price per TB\?/);
    const set = await run("set", "US-East-1", "gcp", "2 cents", "--rate", "10Gbit/s", "--json");
    assert.deepEqual(JSON.parse(set.stdout), {
      from: "aws/us-east-1",
      to: "gcp/*",
      dollarsPerGb: 0.02,
      bytesPerSecond: 1.25e9,
      version: 2,
    });
    const between = JSON.parse((await run("--json")).stdout).between as { from: string; dollarsPerGb: number }[];
    assert.deepEqual(
      between.map(({ from, dollarsPerGb }) => [from, dollarsPerGb]),
      [
        ["aws/us-east-1", 0.02],
        ["gcp/us-central1", 0.1118],
      ],
    );
    assert.match((await run("set", "NAT", "gcp", "$0.045/GiB")).stdout, /^nat > gcp\/\*: \$0\.0419 a GB/);
    assert.match((await run()).stdout, /nat +gcp\/us-central1 +\$0\.0419 +you/);
    assert.equal((await run("rm", "aws", "azure")).code, 3);
    assert.match((await run("reset")).stdout, /^3 prices of yours are gone/);
  } finally {
    await worker.close();
    await master.close();
  }
});
