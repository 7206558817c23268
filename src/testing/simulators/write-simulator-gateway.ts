/**
 * A gateway of the write simulator: the product's SDK client in a worker's process, which writes, reads and deletes a
 * few keys for callers that are slow, send broken bodies and disconnect. Records every operation in the history.
 */

import { entityTagOf } from "../../base/content-metadata.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import type { HeadpondClient } from "../../client/client.ts";
import type { History } from "../linearizability/history.ts";
import { contentOf, type ObjectInput, type ObjectOutput, valueOf } from "../linearizability/object-model.ts";
import type { SimProcess } from "./sim-world.ts";

export type WriteCounts = Record<"puts" | "gets" | "deletes" | "conditionsFailed" | "unknown" | "refused", number>;

export type SimulatedGatewayOptions = {
  readonly process: SimProcess;
  readonly client: HeadpondClient;
  readonly history: History<ObjectInput, ObjectOutput>;
  readonly keys: readonly string[];
  /** The last value that any gateway has seen of each key, for conditions. */
  readonly seen: Map<string, string>;
  readonly thinkMs: number;
  readonly timeoutMs: number;
  readonly counts: WriteCounts;
  readonly nextValue: () => string;
  readonly isStopped: () => boolean;
};

export class SimulatedGateway {
  readonly #options: SimulatedGatewayOptions;
  readonly #random: Random;
  #activeCount = 0;

  constructor(options: SimulatedGatewayOptions) {
    this.#options = options;
    this.#random = new Random(options.process.world.random.uint32());
  }

  get isIdle(): boolean {
    return this.#activeCount === 0 || !this.#options.process.isAlive;
  }

  /** Starts one caller, which sends one request at a time. */
  addCaller(): void {
    const { process, thinkMs, isStopped } = this.#options;
    process.after(-thinkMs * Math.log(1 - this.#random.float()), () => {
      if (!isStopped()) void this.operate(this.#choose()).then(() => this.addCaller());
    });
  }

  /** Undefined: the operation failed, or its outcome is unknown. Rejects only for a defect. */
  async operate(input: ObjectInput): Promise<ObjectOutput | undefined> {
    const { process, history, counts, seen } = this.#options;
    const call = history.call(process.name, input);
    const note = (text: string): void => process.world.note(`${process.name} ${JSON.stringify(input)}: ${text}`);
    this.#activeCount++;
    try {
      const output = await this.#send(input);
      note(JSON.stringify(output));
      call.returned(output);
      counts[output === "failed" ? "conditionsFailed" : (`${input.kind}s` as const)]++;
      if (typeof output === "object") seen.set(input.key, output.value);
      if (output === "done" && input.kind === "put") seen.set(input.key, input.value);
      return output;
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.code === "internal" || error.code === "corrupt") throw thrown;
      note(`${error.code} ${error.outcome}: ${error.message}`);
      const outcome = error.outcome === "unknown" && input.kind !== "get" ? "unknown" : "refused";
      call[outcome]();
      counts[outcome]++;
      return undefined;
    } finally {
      this.#activeCount--;
    }
  }

  #choose(): ObjectInput {
    const random = this.#random;
    const { keys, seen, nextValue } = this.#options;
    const key = random.pick(keys);
    const kind = random.pick(["put", "put", "put", "put", "get", "get", "get", "get", "delete"] as const);
    if (kind === "get") return { kind, key };
    const ifValue = seen.get(key);
    const condition = ifValue !== undefined && random.chance(0.4) ? { ifValue } : undefined;
    if (kind === "delete") return { kind, key, ...condition };
    return { kind, key, value: nextValue(), ...(condition ?? (random.chance(0.25) ? { ifAbsent: true } : {})) };
  }

  async #send(input: ObjectInput): Promise<ObjectOutput> {
    const { client, timeoutMs } = this.#options;
    const { key } = input;
    try {
      if (input.kind === "get") return { value: await this.#get(key) };
      const options = { timeoutMs, ...(input.ifValue === undefined ? {} : { ifEtag: input.ifValue }) };
      if (input.kind === "delete") await client.remove(key, options);
      else await this.#put(key, input.value, { ...options, exclusive: input.ifAbsent === true });
      return "done";
    } catch (error) {
      if (isHeadpondError(error, "already-exists", "version-mismatch")) return "failed";
      if (isHeadpondError(error, "not-found") && input.kind !== "put") return "absent";
      throw error;
    }
  }

  /** Some reads take the entity tag instead of the content, which checks that both are committed together. */
  async #get(key: string): Promise<string> {
    const { client, timeoutMs } = this.#options;
    const isHead = !this.#options.isStopped() && this.#random.chance(0.3);
    if (isHead) return entityTagOf(await client.stat(key, { timeoutMs })) ?? "no entity tag";
    const file = await client.open(key, { timeoutMs });
    const chunks: Uint8Array[] = [];
    for await (const chunk of file.stream({ patienceMs: 500 })) chunks.push(chunk);
    return valueOf(Buffer.concat(chunks));
  }

  async #put(key: string, value: string, options: Parameters<HeadpondClient["write"]>[2]): Promise<void> {
    const { client, process } = this.#options;
    const random = this.#random;
    const content = contentOf(value, random.between(2, 20));
    const pauseMs = random.pick([0, 0, 20, 200, 1500]);
    const isBroken = random.chance(0.08);
    const slowly = async function* (): AsyncGenerator<Uint8Array> {
      yield content.subarray(0, 3);
      await process.clock.sleep(random.between(0, pauseMs));
      yield content.subarray(3);
      if (isBroken) throw new HeadpondError("invalid", "the checksum does not match");
    };
    const disconnect = new AbortController();
    const leave = (): void => disconnect.abort(new HeadpondError("cancelled", "the caller has disconnected"));
    if (random.chance(0.15)) process.after(random.between(0, pauseMs + 150), leave);
    const given = { sizeBytes: content.length, entityTag: () => value, signal: disconnect.signal };
    await client.write(key, pauseMs === 0 && !isBroken ? content : slowly(), { ...options, ...given });
  }
}
