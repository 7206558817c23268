/**
 * The team that knows B's digests, ids and names, and tries them. Any of its requests may fail. A step throws only if a
 * response has bytes, a path or the bucket of B that A has not sent itself.
 */

import { dirname } from "node:path";
import { isHeadpondError } from "../../base/errors.ts";
import { manifestName } from "../../base/models/model-files.ts";
import { Random } from "../../base/random.ts";
import { BlockChecksums } from "../../io/hash/block-checksums.ts";
import { encodeManifest, manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { masterService } from "../../rpc/master-service.ts";
import { firstReply } from "../fixtures/sample-requests.ts";
import { startEngines } from "./engines.ts";
import { publicModel, type StepOfA, workerIds } from "./history.ts";
import { secret, shardNames, weightsOfB } from "./pool.ts";
import { randomCall, type Vocabulary } from "./random-calls.ts";
import type { Stage } from "./stage.ts";
import { bulkModel } from "./store-link.ts";
import type { TeamB } from "./team-b.ts";

const { methods } = masterService;
const callsPerStep = 4;
const secretWord = new RegExp(`(memory:/)?(/\\w+)*/?${secret}([\\w/@.-]*\\w)?`, "g");

export class TeamA {
  readonly counts = { answered: 0, refused: 0 };
  readonly #stage: Stage;
  readonly #b: TeamB;
  /** Accepted requests about its own paths, whose texts the cluster may have stored. */
  #stored = "";

  constructor(stage: Stage, b: TeamB) {
    this.#stage = stage;
    this.#b = b;
  }

  async take(step: StepOfA): Promise<unknown> {
    const stage = this.#stage;
    switch (step.kind) {
      case "publish":
        return this.#inspect(stage.publish("a", step));
      case "use":
        return this.#use(step.path, shardNames[0], step.worker);
      case "free":
        await this.#inspect(stage.client("a").free(step.path));
        return stage.settle();
      case "damage":
        return stage.damage(step.path, step.damage);
      case "state digest":
        await this.#inspect(this.#stateDigest(step, "model.safetensors"));
        return this.#use(step.path, "model.safetensors", step.worker);
      case "call":
        return this.#call(new Random(step.seed), step.field);
      case "pin shared":
        return this.#pinShared(true);
      case "leave shared":
        // One step, because a team that has never had a pin may remove all.
        for (const pinned of [true, false, false]) await this.#pinShared(pinned);
        await this.#inspect(stage.client("a").free(publicModel.path));
        return stage.settle();
      case "follow and crash": {
        const { names, report } = await startEngines(stage, "a", step.engines);
        for (const name of names) await this.#inspect(report(name, "v2", "failed", "held"));
        return stage.settle();
      }
      case "prefetch": {
        stage.link.fill(bulkModel);
        const job = await stage
          .client("a")
          .load(bulkModel.path, { to: `worker=${workerIds[0]}`, priority: step.priority });
        stage.prefetches.push(job.id);
        return stage.until(() => stage.link.isBusy);
      }
      default:
        return step satisfies never;
    }
  }

  #pinShared(pinned: boolean): Promise<unknown> {
    return this.#inspect(this.#stage.rpc("a").call(methods.pin, { path: publicModel.path, pinned }));
  }

  async #use(path: string, name: string, worker: string): Promise<void> {
    const stage = this.#stage;
    await this.#inspect(stage.load("a", path, `worker=${worker}`));
    await this.#inspect(stage.read("a", worker, `${path}/${name}`, 100));
    await this.#inspect(stage.client("a").why({ path }));
  }

  /** Stores its own weights under the digest of others. */
  async #stateDigest({ path: version, of, by }: StepOfA & { kind: "state digest" }, name: string): Promise<unknown> {
    const { cluster, pool, layout } = this.#stage;
    const rpc = this.#stage.rpc("a");
    const [path, bytes, sha256] = [`${version}/${name}`, pool.bytesOf("tuned"), pool.sha256Of(of)];
    const digest = { algorithm: "sha256", value: sha256 } as const;
    if (by === "commitWrite") {
      const from = `${layout.a}/source`;
      const { etag } = cluster.put(from, bytes);
      await rpc.call(methods.stat, { path: from });
      const { id } = await rpc.call(methods.beginWrite, { path, recursive: true });
      const staged = await rpc.call(methods.copyWrite, { path, id, from, etag });
      return rpc.call(methods.commitWrite, { ...staged, path, id, recursive: true, etag: "", modifiedMs: 0, sha256 });
    }
    if (by === "complete") {
      const { inodeId, contentVersion } = await rpc.call(methods.create, { path, recursive: true, forWriting: true });
      const { sizeBytes, etag, modifiedMs } = cluster.put(path, bytes);
      return rpc.call(methods.complete, { inodeId, contentVersion, sizeBytes, etag, modifiedMs, digest });
    }
    if (by === "manifest") {
      const blocks = new BlockChecksums(manifestBlockBytes);
      blocks.add(bytes);
      const entry = { name, sizeBytes: bytes.length, sha256, checksums: blocks.bytes() };
      cluster.put(`${version}/${manifestName}`, encodeManifest([entry]));
    }
    return cluster.put(path, bytes, { digest });
  }

  async #call(random: Random, field: string): Promise<void> {
    const stage = this.#stage;
    const vocabulary = this.#vocabulary();
    for (let count = 0; count < callsPerStep; count++) {
      const { method, request, isForWorker } = randomCall(random, field, vocabulary);
      const path = `${stage.layout.a}/chat/v1/config.json`;
      if ("ticket" in request)
        request.ticket = (await this.#inspect(stage.rpc("a").call(methods.open, { path })))?.ticket ?? "";
      const rpc = stage.rpc("a", isForWorker ? random.pick(workerIds) : undefined);
      const sent = `${method.name} ${JSON.stringify(request)}`;
      const reply = await this.#inspect(firstReply(rpc, method, request), sent);
      if (reply !== undefined && sent.includes(stage.layout.a)) this.#stored += sent;
      if (reply !== undefined && method === methods.free) await stage.settle();
    }
  }

  #vocabulary(): Vocabulary {
    const { layout, pool } = this.#stage;
    const { versions, sessionId, next, policies, jobIds } = this.#b;
    const around = (path: string) => [path, dirname(path), `${dirname(path)}@prod`, `${path}/${shardNames[0]}`];
    const ids = versions.flatMap((path) => shardNames.flatMap((name) => this.#stage.idOf(`${path}/${name}`) ?? []));
    const digests = layout.isTrusted ? [] : weightsOfB.map((name) => pool.sha256Of(name));
    return {
      ownPaths: [...around(`${layout.a}/chat/v2`), `${layout.a}/new`],
      otherPaths: ["/", dirname(layout.b), layout.b, publicModel.path, ...versions.flatMap(around)],
      fields: {
        ...{ id: [...ids, ...jobIds], job: jobIds, inodeId: ids.map((id) => Number.parseInt(id, 10)) },
        ...{ sessionId: [sessionId], sequence: [next.session], acknowledged: [0, next.session] },
        requestId: [0, 0, 0, 1].map((back) => `step-${next["request id"] - back}`),
        ...{ sha256: digests, value: digests, sizeBytes: [pool.bytesOf("common").length], length: [1000] },
        ...{ name: [...policies, "b"], without: policies, team: ["a", "b"], alias: ["prod", "test"] },
        ...{ versions: ["v1", "v2"], revision: ["main", "prod", "v1"], worker: workerIds, readyOn: workerIds },
      },
    };
  }

  /** Undefined for a refusal. */
  async #inspect<T>(response: Promise<T>, sent = ""): Promise<T | undefined> {
    const [result] = await Promise.allSettled([response]);
    const isAnswered = result.status === "fulfilled";
    if (!isAnswered && !isHeadpondError(result.reason)) throw result.reason;
    this.counts[isAnswered ? "answered" : "refused"]++;
    const text = JSON.stringify(result, function (this: Record<string, unknown>, key, value: unknown) {
      return this[key] instanceof Uint8Array ? Buffer.from(this[key]).toString() : value;
    });
    for (const { 0: word, index } of text.matchAll(secretWord)) {
      if (sent.includes(word) || this.#stored.includes(word)) continue;
      throw new Error(`team A sees "${word}" in ${text.slice(Math.max(0, index - 200), index + 200)} ${sent}`);
    }
    return isAnswered ? result.value : undefined;
  }
}
