/** The steps that need large drives: a load that workers divide by claims, and the rollouts of customers who share a store. */

import { ignoring } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { denial, refusal } from "./faults.ts";
import type { LargeKind, Step } from "./history.ts";
import { largeMount } from "./models.ts";
import { checkProgress, checkProgressAfter } from "./rules.ts";
import type { Stage } from "./stage.ts";

const driveBytes = 1024 * MiB;
const pollMs = 10_000;
/** More than the polls, and than the loads of policies, that a mount may have at once. */
const customerCount = 12;
/** Above the size of the files that workers fetch in groups. */
const customerBytes = 65 * KiB;
const config = Buffer.from('{"model_type":"llama"}');
let largeWeights: Buffer | undefined;

export class LargeFaults {
  readonly #stage: Stage;

  constructor(stage: Stage) {
    this.#stage = stage;
  }

  async take({ kind, variant = 0 }: Step<LargeKind>): Promise<void> {
    const stage = this.#stage;
    const [path, random] = [`${largeMount}/${kind.replaceAll(" ", "-")}`, new Random(variant)];
    // Fewer workers cannot wait for each other in a circle.
    if (stage.machines.length < 3) await stage.addMachine("w3");
    const small = stage.machines.filter(({ spareBytes }) => spareBytes < driveBytes);
    if (small.length > 0) await stage.addSpares(small, driveBytes);
    await stage.mount(largeMount, { sync: `${pollMs}ms` });
    if (kind === "outage during a large load") await this.#loadAcrossOutage(path, random);
    else if (kind === "deny one customer") await this.#denyCustomer(path, random);
    else await this.#slowCustomer(path);
    await stage.operator.free(path);
    await stage.operator.remove(path, { recursive: true });
  }

  /** The store returns soon after the workers have given up on the file, one after the other. */
  async #loadAcrossOutage(path: string, random: Random): Promise<void> {
    const stage = this.#stage;
    const { clock, operator } = stage;
    largeWeights ??= safetensors([55 * MiB], 0);
    stage.put(largeMount, path, [
      ["config.json", config],
      ["model.safetensors", largeWeights],
    ]);
    const broken = Promise.withResolvers<void>();
    broken.promise.catch(() => {});
    const outage = async (): Promise<void> => {
      const endHang = stage.harm(largeMount, path, { kind: "wait", until: broken.promise }, ["read"]);
      await clock.sleep(3000);
      endHang();
      // The pauses of a store's client are random, so each read gives up at another time.
      const refuse = () => clock.sleep(random.between(0, 2000)).then(() => Promise.reject(refusal.error));
      const end = stage.harm(largeMount, path, () => ({ kind: "wait", until: refuse() }), ["read"]);
      broken.reject(refusal.error);
      await clock.sleep(random.between(12_000, 15_000));
      end();
    };
    await checkProgressAfter(clock, "a load does not go on when its store has returned", outage, async () => {
      const { state, failed } = await (await operator.load(path, { to: "all" })).done();
      if (state !== "succeeded") throw new Error(failed[0]?.message ?? state);
    });
  }

  /** A new leader has polled nothing yet. */
  async #denyCustomer(path: string, random: Random): Promise<void> {
    const stage = this.#stage;
    const models = Array.from({ length: customerCount }, (_, at) => `${path}/c${at}/chat`);
    await using _ = await this.#follow(models, models);
    await this.#rollOut(models, "v1");
    const [denied = "", ...others] = random.chance(0.5) ? models : random.shuffle([...models]);
    const end = stage.harm(largeMount, denied, denial, ["read", "head", "list"]);
    await stage.masters.restartLeader();
    await stage.untilWorkersAreLive();
    await this.#rollOut(others, "v2", "beside a denied directory");
    end();
    await this.#rollOut([denied], "v2", "when its directory is no longer denied");
  }

  async #slowCustomer(path: string): Promise<void> {
    const stage = this.#stage;
    const slow = Array.from({ length: customerCount }, (_, at) => `${path}/slow/m${at}`);
    const other = `${path}/other/chat`;
    const answer = Promise.withResolvers<void>();
    const weights = { operation: "read", key: /\/slow\/.*\.safetensors$/ } as const;
    const end = stage
      .store(largeMount)
      .forWorkers.inject({ ...weights, fault: { kind: "wait", until: answer.promise } });
    for (const model of slow) this.#upload(model, "v1");
    await using _ = await this.#follow([`${path}/slow/*`, other], [...slow, other]);
    await stage.clock.sleep(pollMs);
    await this.#rollOut([other], "v1", "beside the slow loads of another customer");
    end();
    answer.resolve();
    await this.#untilServed(slow, "v1", "when its store answers again");
  }

  /** Sets a policy for each pattern, until the result is disposed of. */
  async #follow(patterns: readonly string[], models: readonly string[]): Promise<AsyncDisposable> {
    const { operator } = this.#stage;
    for (const [at, pattern] of patterns.entries())
      await operator.policies.set(`p${at}`, { match: [pattern], to: "all", alias: "prod" });
    return {
      [Symbol.asyncDispose]: async () => {
        for (const at of patterns.keys()) await operator.policies.remove(`p${at}`);
        for (const model of models) await operator.aliases.remove(`${model}@prod`).catch(ignoring("not-found"));
      },
    };
  }

  #rollOut(models: readonly string[], version: string, when = ""): Promise<void> {
    for (const model of models) this.#upload(model, version);
    return this.#untilServed(models, version, when);
  }

  #upload(model: string, version: string): void {
    const weights = safetensors([customerBytes]);
    this.#stage.put(largeMount, `${model}/${version}`, [
      ["config.json", config],
      ["model.safetensors", weights.fill(`${model} ${version} `, weights.length - customerBytes)],
      ["_SUCCESS", Buffer.alloc(0)],
    ]);
  }

  /** Lists the aliases, because a request for a model would refresh it. */
  async #untilServed(models: readonly string[], version: string, when: string): Promise<void> {
    const { clock, operator } = this.#stage;
    const untilServed = async (): Promise<void> => {
      for (;;) {
        const targets = (await operator.aliases.list()).map(({ target }) => target.path as string);
        if (models.every((model) => targets.includes(`${model}/${version}`))) return;
        await clock.sleep(1000);
      }
    };
    await checkProgress(clock, `${version} does not roll out ${when}`, untilServed(), pollMs);
  }
}
