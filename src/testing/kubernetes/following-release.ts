/** The chart with following on, and a model `acme/chat` with the alias `prod`. */

import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import type { V1PodTemplateSpec } from "@kubernetes/client-node";
import { safetensors } from "../fixtures/weight-files.ts";
import { writeModel } from "../processes/cluster.ts";
import { eventually, type TestCluster } from "./cluster.ts";
import { createNamespace, describePods, type EarlierRelease, podWithModel, Release, type Values } from "./release.ts";

const model = "acme/chat@prod";
/** Has all pods, and the only worker. */
const node = 2;

/** Returns once the alias leads to `v1`. The namespace `team` may load the model. */
export async function installFollowing(cluster: TestCluster, controller: Values = {}, earlier?: EarlierRelease) {
  const store = join(cluster.directory, "following-store");
  const write = (version: string) =>
    writeModel(join(store, "acme/chat", version), {
      "config.json": JSON.stringify({ version }),
      "model.safetensors": safetensors([1000]),
    });
  await rm(store, { recursive: true, force: true });
  await mkdir(store);
  const values = {
    masters: { replicas: 1 },
    workers: { nodeSelector: { "kubernetes.io/hostname": `node-${node}` } },
    controller: { followAliases: true, ...controller },
    grants: [{ namespace: "team", right: "load", path: "/models/acme/chat" }],
    volumes: [{ name: "store", hostPath: { path: store } }],
    volumeMounts: [{ name: "store", mountPath: "/store" }],
    mounts: [{ path: "/models", uri: "file:///store", options: { sync: "1s" } }],
  };
  const release = await (earlier ? Release.installEarlier(cluster, values, earlier) : Release.install(cluster, values));
  await Promise.all([createNamespace(cluster, "team"), release.untilWorkersLive(1)]);
  /** Adds a version, and leads the alias to it. */
  const publish = async (version: string): Promise<void> => {
    await write(version);
    await eventually(`the alias leads to ${version}`, () =>
      release.headpond("alias", "set", `/models/${model}`, `/models/acme/chat/${version}`),
    );
  };
  await publish("v1");
  const pods = (app: string) => cluster.pods("team", `app=${app}`);
  return {
    release,
    publish,
    /** Only adds a version to the store. */
    write,
    pods,
    /** Waits until the pods, in the order of their names, have read these versions. */
    untilRead: (app: string, ...versions: readonly string[]) =>
      eventually(`the pods of ${app} read ${versions.join()}`, async () => {
        const all = await pods(app);
        if (all.length !== versions.length || all.some(({ status }) => status?.phase !== "Running")) return false;
        const logs = await Promise.all(all.map(({ metadata }) => cluster.logs("team", metadata?.name ?? "")));
        return (
          logs
            .join()
            .match(/(?<=")v\d+/g)
            ?.join() === versions.join()
        );
      }).catch(async (cause: unknown) => {
        throw new Error(await describePods(cluster, "team"), { cause });
      }),
  };
}

/** Its pods follow the alias, and log the version that they read. */
export function followingTemplate(cluster: TestCluster, app: string): Required<V1PodTemplateSpec> {
  const command = ["sh", "-c", "cat /model/config.json; echo; exec sleep infinity"];
  const { spec = { containers: [] } } = podWithModel(cluster, app, node, { model }, {}, { command });
  return { metadata: { labels: { app }, annotations: { "headpond.dev/model": model } }, spec };
}
