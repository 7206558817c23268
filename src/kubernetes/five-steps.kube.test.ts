/** The manual's five steps, in a row and as their pages have them. A second Kubernetes cluster is the site. */

import assert from "node:assert/strict";
import { readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import type { V1Service } from "@kubernetes/client-node";
import { parse } from "yaml";
import { safetensors } from "../testing/fixtures/weight-files.ts";
import { eventually, gpuNodes, openCluster, type TestCluster } from "../testing/kubernetes/cluster.ts";
import { ClusterHub } from "../testing/kubernetes/hub.ts";
import { Laptop } from "../testing/kubernetes/laptop.ts";
import { exampleOf, ManualReader, type Substitutions } from "../testing/kubernetes/manual-reader.ts";
import { describePods, isReady, provideVolumes, reset, testSelector } from "../testing/kubernetes/release.ts";
import { checkout, whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { writeModel } from "../testing/processes/cluster.ts";
import { findS3Server, type S3Server, startS3Server } from "../testing/processes/s3-server.ts";
import { releaseOnly } from "../testing/release-check.ts";

const [qwen, bad] = [100, 255];
/** Answers with the last byte of the weights that it read at its start, which numbers the checkpoint. */
const engine = `const model = process.argv[process.argv.indexOf("--model") + 1];
  const weight = fs.readFileSync(model + "/model.safetensors").at(-1);
  if (weight === ${bad}) process.exit(7);
  http.createServer((_, response) => response.end(String(weight))).listen(8000);
  process.on("SIGTERM", () => process.exit());`;

/** All that differs from the pages. */
function substitutionsOf(
  { image }: TestCluster,
  s3: S3Server,
  addresses: Record<"s3" | "hub" | "home", string>,
): Substitutions {
  const env = Object.entries({
    AWS_ENDPOINT_URL: `http://${addresses.s3}`,
    AWS_ACCESS_KEY_ID: s3.accessKeyId,
    AWS_SECRET_ACCESS_KEY: s3.secretAccessKey,
    AWS_EC2_METADATA_DISABLED: "true",
  }).map(([name, value]) => ({ name, value }));
  return {
    // The image, the Hub, the bucket with its credentials, and the load balancer.
    "registry.example/headpond }": `${image.repository}, tag: "${image.tag}" }\nhub: { endpoint: "${addresses.hub}" }`,
    "mounts:": `env: ${JSON.stringify(env)}\nmounts:`,
    "eu-west-1": s3.region,
    "models.example.com:7080": addresses.home,
    // The GPU and the engine, which starts in seconds.
    "gpu.product: NVIDIA-H100-80GB-HBM3": 'gpu.present: "true"',
    "docker.io/vllm/vllm-openai:latest": `${image.name}\ncommand: ${JSON.stringify(["node", "-e", engine, "--"])}`,
    "replicas: 2": "replicas: 2\nprogressDeadlineSeconds: 60",
    // One machine, with one disk and one small site.
    "hostPath: /mnt/nvme0": "hostPath: /mnt/nvme0, capacity: 2GiB, reserve: 64MiB",
    "-f site.yaml": "-f site.yaml --set masters.replicas=1,hub.endpoint=off",
    "tokyo oregon paris": "tokyo",
    " oregon:30m": "",
  };
}

const index = readFileSync(join(checkout, "docs/README.md"), "utf8");
const [install, pods, publishing, rollouts, sites] = Array.from(
  index.matchAll(/^\d\. \*\*\[.*?\]\((.*?)\)/gm),
  ([, path]) => `docs/${path}`,
);
const deployment = exampleOf(`${rollouts}#make-a-workload-follow-an-alias`, "yaml");

test("the README's manifests are parts of the five steps' manifests", () => {
  assert.deepEqual(
    parse(exampleOf(`${pods}#model-volumes`, "yaml")).spec,
    parse(exampleOf("README.md#start-a-pod", "yaml")),
  );
  assert.partialDeepStrictEqual(parse(deployment).spec, parse(exampleOf("README.md#roll-out-a-version", "yaml")));
});

test("after the manual's five steps, pods in two clusters follow the alias, and a bad version stops itself", {
  skip: whyNoCluster() ?? releaseOnly,
}, async (t) => {
  const found = await findS3Server();
  if ("missing" in found) return t.skip(found.missing);
  const home = await openCluster();
  const [tokyo] = await Promise.all([
    home.startAnother("tokyo"),
    reset(home).then(() => home.kubectl("delete", "namespace/headpond")),
  ]);
  t.after(() => tokyo.stop());
  // The pods of the pages leave no GPU spare.
  await Promise.all([provideVolumes(tokyo), addGpus(tokyo, 2, 2), ...gpuNodes.map((node) => addGpus(home, node, 1))]);
  const origin = await ClusterHub.start(home);
  t.after(() => origin.close());
  origin.hub.addCommit("Qwen/Qwen3-32B", filesOf(qwen));
  const s3 = await startS3Server(found);
  t.after(() => s3.close());
  s3.makeBucket("acme-models");
  const bucket = await home.forward({ host: "127.0.0.1", port: Number(new URL(s3.endpoint).port) });
  const socket = join(home.directory, "load-balancer.sock");
  const link = await tokyo.forward({ path: socket });
  t.after(() => [bucket, link].map(({ server }) => server.close()));

  using laptop = new Laptop({ home, tokyo });
  const addresses = { s3: bucket.address, hub: origin.hub.endpoint, home: link.address };
  const reader = new ManualReader(laptop, substitutionsOf(home, s3, addresses));
  const train = (weight: number) => writeModel(join(laptop.directory, "checkpoint"), filesOf(weight));
  const follow = async (page: string | undefined, ...anchors: readonly string[]): Promise<void> => {
    for (const anchor of anchors)
      assert.doesNotMatch(await reader.follow(`${page}#${anchor}`), /removes from the policy/);
  };

  await follow(install, "install", "use-it-from-your-laptop");

  await follow(pods, "before-you-start");
  await home.kubectl("label", "namespace/team", `${testSelector}=true`);
  await follow(pods, "model-volumes", "keep-a-model-on-nodes");
  await untilServed(home, [qwen]);

  await train(1);
  await follow(publishing, "set-a-policy", "publish-a-version");
  await train(2);
  await follow(publishing, "publish-the-next-version", "roll-back-a-model");

  await follow(rollouts, "make-a-workload-follow-an-alias");
  await untilServed(home, [1, 1, qwen]);
  await train(3);
  await follow(rollouts, "let-a-bad-version-stop-itself");
  assert.deepEqual(await servedBy(home), [3, 3, qwen]);

  const values = async (): Promise<unknown> =>
    parse(await home.helm(["get", "values", "headpond", "-n", "headpond", "-o", "json"]));
  const earlierValues = await values();
  await follow(sites, "prepare-home");
  assert.partialDeepStrictEqual(await values(), earlierValues);
  using _balancer = await startLoadBalancer(home, socket);
  await follow(sites, "add-sites");
  await train(4);
  await follow(sites, "publish-once");
  await tokyo.kubectl("create", "namespace", "team");
  await reader.apply(deployment, "tokyo");
  await Promise.all([untilServed(home, [4, 4, qwen]), untilServed(tokyo, [4, 4])]);

  await train(5);
  await follow(rollouts, "roll-out-in-waves", "watch-a-rollout");
  assert.deepEqual(
    [await servedBy(home), await servedBy(tokyo)],
    [
      [4, 4, qwen],
      [5, 5],
    ],
  );
  await follow(rollouts, "promote-or-abort");
  await untilServed(home, [5, 5, qwen]);
  assert.deepEqual([...reader.unusedSubstitutions], []);

  const podsAtHome = async () => (await home.pods("team")).map(({ metadata }) => metadata?.uid);
  const earlierPods = await podsAtHome();
  await train(bad);
  await Promise.all([
    assert.rejects(laptop.run("headpond publish ./checkpoint acme/chat --wait"), /ended with 5$/),
    eventually("an engine has crashed on the bad version", async () =>
      (await tokyo.pods("team")).some(
        ({ status }) => status?.containerStatuses?.[0]?.lastState?.terminated?.exitCode === 7,
      ),
    ),
  ]);
  await untilServed(tokyo, [5, 5]);
  assert.deepEqual([await servedBy(home), await podsAtHome()], [[5, 5, qwen], earlierPods]);
});

function filesOf(weight: number) {
  return { "config.json": "{}", "model.safetensors": safetensors([8 << 20], weight) };
}

/** What each engine answers, in the order of the pods' names. */
async function servedBy(cluster: TestCluster): Promise<(number | "not ready")[]> {
  const answers = (await cluster.pods("team")).map(async (pod) =>
    isReady(pod)
      ? Number(await cluster.read(`/api/v1/namespaces/team/pods/${pod.metadata?.name}:8000/proxy/`))
      : "not ready",
  );
  return Promise.all(answers);
}

async function untilServed(cluster: TestCluster, weights: readonly number[]): Promise<void> {
  await eventually(`the pods serve ${weights.join()}`, async () => {
    assert.deepEqual(await servedBy(cluster), weights);
    return true;
  }).catch(async (cause: unknown) => {
    throw new Error(await describePods(cluster, "team"), { cause });
  });
}

function addGpus(cluster: TestCluster, node: number, count: number): Promise<string> {
  const patch = JSON.stringify({ status: { capacity: { "nvidia.com/gpu": count } } });
  return cluster.kubectl("patch", `node/node-${node}`, "--subresource=status", `--patch=${patch}`);
}

/** Passes the connections of a Unix socket to the node port of the Service for sites, on each worker's node by turns. */
async function startLoadBalancer(cluster: TestCluster, socket: string): Promise<Disposable> {
  const { spec } = await cluster.get<V1Service>("service/headpond-sites", "-n", "headpond");
  const workers = await cluster.pods("headpond", "app.kubernetes.io/component=worker");
  const script = `const hosts = ${JSON.stringify(workers.map(({ status }) => status?.hostIP))};
    net.createServer((near) => {
      hosts.push(hosts.shift());
      stream.pipeline(near, net.connect(${spec?.ports?.[0]?.nodePort}, hosts[0]), near, () => {});
    }).listen(${JSON.stringify(socket)})`;
  rmSync(socket, { force: true });
  const { pid = assert.fail() } = cluster.startProgram("load-balancer", [process.execPath, "-e", script], {});
  return { [Symbol.dispose]: () => void process.kill(-pid) };
}
