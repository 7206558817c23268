/** Real transformers under `headpond run`, on a model that the workers fetch from the real Hub. */

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { connect } from "../../client/connect.ts";
import { withCluster } from "../processes/cluster.ts";
import { run } from "../processes/hf-clients.ts";
import { freePorts, headpondBin } from "../processes/role-process.ts";
import { hubModel, whyNoHub } from "../quickstart/model.ts";
import { engineSettings } from "./engine-node.ts";
import { installPythonEngines } from "./install.ts";

const { endpoint } = hubSettingsDefault;
const python = await installPythonEngines();
const skip = "missing" in python ? python.missing : ((await whyNoHub(endpoint)) ?? false);

/** The example of Sentence Transformers' quickstart (sbert.net), which prints the cosine similarities for this model. */
const sentences = ["The weather is lovely today.", "It's so sunny outside!", "He drove to the stadium."];
const published = [0.666, 0.1046, 0.1411];

test("transformers computes a Hub model's published similarities under run", { skip, timeout: 600_000 }, async () => {
  const options = { environment: { HEADPOND_HUB_ENDPOINT: endpoint }, worker: () => ({ files: "ready" }) };
  await withCluster(
    1,
    async ({ directory, masterAddress }) => {
      const [closedPort] = await freePorts(1);
      const env = {
        ...engineSettings,
        HOME: directory,
        HF_HOME: join(directory, "hf"),
        HEADPOND_MASTERS: masterAddress,
        // Whatever `run` does not provide, transformers cannot get.
        HF_ENDPOINT: `http://127.0.0.1:${closedPort}`,
      };
      const bin = "bin" in python ? python.bin : assert.fail();
      const engine = [join(bin, "python"), join(import.meta.dirname, "similarities.py"), hubModel, ...sentences];
      const args = [headpondBin, "run", hubModel, "--", ...engine];
      const { exitCode, stdout, stderr } = await run(process.execPath, args, { env, timeoutMs: 480_000 });
      assert.equal(exitCode, 0, stderr);
      const computed = JSON.parse(stdout) as number[];
      assert.deepEqual(
        computed.map((value, i) => Math.abs(value - (published[i] ?? Number.NaN)) < 0.0002),
        [true, true, true],
        `the similarities are ${computed}`,
      );
      await using client = connect({ masters: masterAddress });
      const [job] = await client.jobs();
      assert.partialDeepStrictEqual(job, { state: "succeeded", originBytes: job?.uniqueBytes });
      assert.match(job?.path ?? "", /^\/hub\/.*all-MiniLM-L6-v2/);
    },
    options,
  );
});
