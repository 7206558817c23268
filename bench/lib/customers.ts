/**
 * The customers of a home and its site, and what each of them does. A step ends when a start has read the right bytes.
 * Waits poll one file of one model, so that they cost the leader the same beside any number of customers.
 */

import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { present } from "../../src/base/assert.ts";
import { isHeadpondError } from "../../src/base/errors.ts";
import type { WorkerId } from "../../src/base/ids.ts";
import { parsePath } from "../../src/base/path.ts";
import { drawToken } from "../../src/cli/security/new-tokens.ts";
import type { HeadpondClient } from "../../src/client/connect.ts";
import { safetensors } from "../../src/testing/fixtures/weight-files.ts";
import type { MemoryBuckets } from "./memory-buckets.ts";
import type { SecureCluster } from "./secure-cluster.ts";

type Version = { readonly path: string; readonly weights: Buffer };

export type Customer = {
  readonly name: string;
  readonly token: string;
  /** The version that `prod` should mean. */
  prod: Version;
};

type Parts = {
  readonly home: SecureCluster;
  readonly site: SecureCluster;
  readonly buckets: MemoryBuckets;
  /** For the directories that are published. */
  readonly directory: string;
};

const sharedBucket = "models";
const weightsName = "adapter_model.safetensors";
const configName = "adapter_config.json";
const tensorBytes = 4096;
const waitMsMax = 10 * 60_000;
const pollMsMin = 5;
/** Longer waits poll less often, and end at most this much too late. */
const pollShare = 0.02;

export class Customers {
  /** Without the one whose bucket hangs. */
  readonly all: Customer[] = [];
  readonly #parts: Parts;
  #names = 0;
  #adapters = 0;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Mounts the shared bucket, and adds the customer whose own bucket hangs once its `prod` is served. */
  async prepare(): Promise<void> {
    const { home, site, buckets } = this.#parts;
    const options = { endpoint: buckets.endpoint, region: "us-east-1", accessKeyId: "a", secretAccessKey: "b" };
    await home.admin.mount("/models", `s3://${sharedBucket}`, { options });
    await home.admin.mount("/models/hanging", "s3://hanging", { options });
    while (!(await site.admin.mounts()).some(({ path }) => path === "/models")) await sleep(20 * pollMsMin);
    const customer = await this.#create("hanging");
    for (const cluster of [home, site]) await this.startWhenMoved(cluster, customer);
    buckets.hanging.add("hanging");
  }

  /** Makes the requests for a new customer, and does not wait for its rollout. */
  async add(): Promise<Customer> {
    const customer = await this.#create(`c${++this.#names}`);
    this.all.push(customer);
    return customer;
  }

  /**
   * Like `add`, at less cost: one request admits them all, and their adapters are uploaded to the bucket
   * directly, as a training job does.
   */
  async addMany(count: number): Promise<void> {
    const { buckets } = this.#parts;
    const admitted = await this.#admit(Array.from({ length: count }, () => `c${++this.#names}`));
    for (const { name, token } of admitted) {
      const prod = { path: `/models/${name}/sql/v1`, weights: this.#newWeights() };
      buckets.put(`${sharedBucket}/${name}/sql/v1/${configName}`, this.#config());
      buckets.put(`${sharedBucket}/${name}/sql/v1/${weightsName}`, prod.weights);
      await this.#parts.home.as(token, (client) => setPolicy(client, name));
      this.all.push({ name, token, prod });
    }
  }

  /** Does not wait for the rollout. */
  async publish(customer: Customer): Promise<void> {
    customer.prod = await this.#parts.home.as(customer.token, (client) => this.#publish(client, customer.name));
  }

  /** Does not wait until the alias has moved. */
  async rollBack(customer: Customer, to: Version): Promise<void> {
    await this.#parts.home.as(customer.token, (client) =>
      client.aliases.set(prodOf(customer), to.path, { rollback: true, check: true }),
    );
    customer.prod = to;
  }

  /** Starts `prod`, which the worker has. */
  startWarm({ name, token, prod }: Customer): Promise<void> {
    return this.#parts.home.as(token, (client) => start(client, `${name}/sql@prod`, prod.weights));
  }

  /** Starts an adapter that has just arrived in the bucket, and that no policy covers. */
  startCold({ name, token }: Customer): Promise<void> {
    const { home, buckets } = this.#parts;
    const weights = this.#newWeights();
    const model = `${name}/trial-${this.#adapters}`;
    buckets.put(`${sharedBucket}/${model}/${configName}`, this.#config());
    buckets.put(`${sharedBucket}/${model}/${weightsName}`, weights);
    return home.as(token, (client) => start(client, model, weights));
  }

  /** Waits until `prod` has moved in that cluster, and starts it there. */
  startWhenMoved(cluster: SecureCluster, customer: Customer): Promise<void> {
    return cluster.as(customer.token, async (client) => {
      await untilMoved(cluster, client, customer);
      await start(client, `${customer.name}/sql@prod`, customer.prod.weights);
    });
  }

  /** Waits until `prod` has the right bytes at home and at the site. This costs less than two starts. */
  async untilServed(customer: Customer): Promise<void> {
    for (const cluster of [this.#parts.home, this.#parts.site]) {
      await untilMoved(cluster, cluster.admin, customer);
      const file = await cluster.admin.open(`${prodOf(customer)}/${weightsName}`);
      const bytes = await file.read({ position: 0, length: file.sizeBytes });
      if (!customer.prod.weights.equals(bytes)) throw new Error(`${cluster.name}: ${prodOf(customer)} has wrong bytes`);
    }
  }

  async #create(name: string): Promise<Customer> {
    const { token } = present((await this.#admit([name]))[0], "one was admitted");
    return this.#parts.home.as(token, async (client) => {
      await setPolicy(client, name);
      return { name, token, prod: await this.#publish(client, name) };
    });
  }

  /** Gives each a token, a grant and a quota. */
  async #admit(names: readonly string[]): Promise<Omit<Customer, "prod">[]> {
    const { home, site } = this.#parts;
    const drawn = names.map((name) => ({ name, ...drawToken() }));
    const admit = ({ admin }: SecureCluster, right: "admin" | "load") =>
      admin.permissions.change({
        addCredentials: drawn.map(({ name, credential }) => ({ ...credential, name })),
        grant: names.map((name) => ({ to: name, right, path: parsePath(`/models/${name}`) })),
      });
    await admit(home, "admin");
    await admit(site, "load");
    for (const name of names) await home.admin.quotas.set(`user:${name}`, "1GiB", { isBrief: true });
    return drawn.map(({ name, secret }) => ({ name, token: secret }));
  }

  async #publish(client: HeadpondClient, name: string): Promise<Version> {
    const weights = this.#newWeights();
    const directory = join(this.#parts.directory, `adapter-${this.#adapters}`);
    await mkdir(directory);
    await writeFile(join(directory, configName), this.#config());
    await writeFile(join(directory, weightsName), weights);
    const { path } = await client.publish(directory, `${name}/sql`);
    await rm(directory, { recursive: true });
    return { path, weights };
  }

  /** Of the latest weights. Equal ones would be merged among few customers but not among many, which delays only the few. */
  #config(): Buffer {
    const fields = { peft_type: "LORA", base_model_name_or_path: "base/tiny", r: 8, lora_alpha: this.#adapters };
    return Buffer.from(JSON.stringify(fields));
  }

  /** No two adapters have the same bytes. Those of one customer also differ in size, which `untilMoved` polls. */
  #newWeights(): Buffer {
    const number = ++this.#adapters;
    return safetensors([tensorBytes + number], number % 256);
  }
}

function setPolicy(client: HeadpondClient, name: string): Promise<unknown> {
  return client.policies.set(name, { match: [`/models/${name}/sql`], to: "all", keep: 2, alias: "prod" });
}

function prodOf({ name }: Customer): string {
  return `/models/${name}/sql@prod`;
}

async function start(client: HeadpondClient, model: string, weights: Buffer): Promise<void> {
  await using acquired = await client.acquireModel(model, { holder: "benchmark", worker: "w1" as WorkerId });
  if (!weights.equals(await readFile(join(acquired.directory, weightsName))))
    throw new Error(`a start of ${model} got wrong bytes, from ${acquired.path}`);
}

async function untilMoved(cluster: SecureCluster, client: HeadpondClient, customer: Customer): Promise<void> {
  const beganMs = performance.now();
  for (;;) {
    const status = await client.stat(`${prodOf(customer)}/${weightsName}`).catch((error: unknown) => {
      if (!isHeadpondError(error, "not-found")) throw error;
    });
    if (status?.sizeBytes === customer.prod.weights.length) return;
    const waitedMs = performance.now() - beganMs;
    if (waitedMs > waitMsMax)
      throw new Error(`${cluster.name}: ${prodOf(customer)} is not ${customer.prod.path} after ${waitMsMax / 1000} s`);
    await sleep(Math.max(pollMsMin, waitedMs * pollShare));
  }
}
