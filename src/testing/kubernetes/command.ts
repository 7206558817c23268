/** `npm run kube`: keeps a Kubernetes cluster for this checkout, which `.kube.test.ts` files then use. */

import { parseArgs } from "node:util";
import { isReleaseCheck } from "../release-check.ts";
import { defaultCluster } from "./cluster.ts";
import { whyNoCluster } from "./scripts.ts";

const usage = `usage: npm run kube -- COMMAND
  up [--build]      start the cluster, with an image of the current sources
  image [--build]   give it a new image; --build uses deploy/Containerfile, which takes a minute
  down              remove it`;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  // `--for-tests PID` is for scripts/test.mjs. Where the cluster cannot run, its tests skip themselves.
  options: { build: { type: "boolean", default: false }, "for-tests": { type: "string" } },
});
const [command] = positionals;
const cluster = defaultCluster();
const owner = values["for-tests"];
const obstacle = whyNoCluster();

if (command !== "up" && command !== "image" && command !== "down") {
  console.error(usage);
  process.exitCode = 2;
} else if (command === "down") {
  await cluster.stop();
} else if (obstacle !== undefined) {
  console.error(obstacle);
  process.exitCode = owner === undefined ? 1 : 0;
} else if (owner !== undefined) {
  await cluster.start({ ownerPid: Number(owner), builds: isReleaseCheck });
} else {
  if (command === "up" && !cluster.isRunning) await cluster.start({ builds: values.build });
  else await cluster.updateImage(values.build);
  console.log(`image: ${cluster.image.name}\nfor kubectl and helm: export PATH=${cluster.directory}/bin:$PATH`);
}
