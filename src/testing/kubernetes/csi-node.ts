/** The CSI driver beside a real worker, with the test as the kubelet. Mounts propagate from its own mount namespace. */

import { mkdirSync, readdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { Client, credentials, type MethodDefinition } from "@grpc/grpc-js";
import { nodeService } from "../../kubernetes/csi/protocol.ts";
import type { TestCluster } from "../processes/cluster.ts";
import { type StartedRole, startRole } from "../processes/role-process.ts";

export type PublishOptions = {
  readonly namespace?: string;
  readonly account?: string;
  readonly token?: string;
  readonly hubToken?: string;
  readonly timeoutMs?: number;
};

/** `prefix` enters the node's mount namespace, and `args` are further options of the driver. `program` runs another release. */
type Launch = {
  readonly prefix: readonly string[];
  readonly args: readonly string[];
  readonly program?: () => readonly string[];
};

/** The cluster's directory has the worker's configuration, as `worker-0.yaml`. */
export class CsiNode<Cluster extends Pick<TestCluster, "directory"> = TestCluster> {
  readonly cluster: Cluster;
  readonly #kubelet: string;
  readonly #environment: Readonly<Record<string, string>>;
  readonly #launch: Launch;
  driver: StartedRole | undefined;
  /** The service account token of pods that are published without one. */
  defaultToken: string | undefined;

  constructor(
    cluster: Cluster,
    kubelet: string,
    environment: Readonly<Record<string, string>>,
    launch: Launch = { prefix: [], args: [] },
  ) {
    this.#launch = launch;
    this.cluster = cluster;
    this.#kubelet = kubelet;
    this.#environment = environment;
  }

  /** Runs a command in a mount namespace whose mounts propagate to the node. */
  get containerPrefix(): string[] {
    return [...this.#launch.prefix, "unshare", "--mount", "--propagation", "unchanged"];
  }

  async restartDriver(): Promise<void> {
    await this.driver?.process.stop("SIGKILL");
    const config = join(this.cluster.directory, "worker-0.yaml");
    const args = ["kubernetes", "csi", "--config", config, "--kubelet-dir", this.#kubelet, "--http", "127.0.0.1:0"];
    const prefix = [...this.containerPrefix, ...(this.#launch.program?.() ?? [])];
    const options = { prefix, environment: { ...process.env, ...this.#environment } };
    this.driver = await startRole("driver", [...args, ...this.#launch.args], options);
  }

  targetOf(pod: string): string {
    return join(this.#kubelet, "pods", pod, "my volume/mount");
  }

  async publish(
    pod: string,
    attributes: object,
    { namespace = "team", account = "default", token = this.defaultToken, hubToken, timeoutMs }: PublishOptions = {},
  ) {
    const targetPath = this.targetOf(pod);
    mkdirSync(dirname(targetPath), { recursive: true });
    const fromKubelet = {
      ...{ "pod.name": pod, "pod.namespace": namespace, "pod.uid": pod, "serviceAccount.name": account },
      ...(token === undefined ? {} : { "serviceAccount.tokens": JSON.stringify({ headpond: { token } }) }),
    };
    const prefixed = Object.entries(fromKubelet).map(([key, value]) => [`csi.storage.k8s.io/${key}`, value]);
    const volumeContext: unknown = { ...attributes, ...Object.fromEntries(prefixed) };
    const secrets = hubToken === undefined ? {} : { HF_TOKEN: hubToken };
    const request = { volumeId: "v", targetPath, volumeCapability: { mount: {} }, volumeContext, secrets };
    await this.#call("NodePublishVolume", request, timeoutMs);
    return targetPath;
  }

  unpublish(pod: string): Promise<void> {
    return this.#call("NodeUnpublishVolume", { volumeId: "v", targetPath: this.targetOf(pod) });
  }

  /** Needs the option `--mirror`. */
  mirrorOf(pod: string): string {
    return `${this.driver?.ready.endpoints["mirror"]}/pods/${pod}`;
  }

  async metrics(): Promise<string> {
    return (await fetch(`${this.driver?.ready.endpoints["http"]}/metrics`)).text();
  }

  leaseCount(): number {
    return readdirSync(join(this.cluster.directory, "cache/leases")).length;
  }

  #call(name: string, request: object, timeoutMs = 60_000): Promise<void> {
    const client = new Client(this.driver?.ready.endpoints["csi"] ?? "", credentials.createInsecure());
    const { path, requestSerialize, responseDeserialize } = nodeService[name] as MethodDefinition<object, object>;
    const call = { deadline: Date.now() + timeoutMs };
    return new Promise<void>((resolve, reject) => {
      client.makeUnaryRequest(path, requestSerialize, responseDeserialize, request, call, (error) =>
        error === null ? resolve() : reject(error),
      );
    }).finally(() => client.close());
  }
}
