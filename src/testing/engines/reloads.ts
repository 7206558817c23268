/** Checkpoints and traffic for the tests and the benchmark of `run --reload`. */

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { MiB } from "../../base/units.ts";
import { filesOf } from "./engine-node.ts";

type Header = Record<string, { readonly data_offsets?: readonly [number, number] }>;

export const smallServer = `vllm serve acme/chat --dtype float32 --enforce-eager --enable-prefix-caching --max-model-len 256 --max-num-seqs 2 --max-num-batched-tokens 256 --kv-cache-memory-bytes ${64 * MiB}`;

/**
 * The first `layers` of a BF16 model, with changes throughout each tensor that depend on `step`, from 0 to 127. The tied
 * embeddings have a step of their own, because on a CPU their change needs a restart.
 */
export function checkpoint(
  model: string,
  step: number,
  layers: number,
  embeddingStep = 0,
): Record<string, Buffer | string> {
  const files = filesOf(model);
  const weights = files["model.safetensors"] ?? assert.fail("the model has no weights");
  const start = 8 + weights.readUInt32LE();
  const [header, parts]: [Header, Buffer[]] = [{}, []];
  let end = 0;
  for (const [name, tensor] of Object.entries(JSON.parse(weights.toString("utf8", 8, start)) as Header)) {
    if (tensor.data_offsets === undefined || Number(/layers\.(\d+)/.exec(name)?.[1]) >= layers) continue;
    const values = weights.subarray(start + tensor.data_offsets[0], start + tensor.data_offsets[1]);
    const mask = name.includes("embed_tokens") ? embeddingStep : step;
    for (let at = 0; at < values.length; at += 34) values[at] = (values[at] ?? 0) ^ mask;
    header[name] = { ...tensor, data_offsets: [end, end + values.length] };
    end += values.length;
    parts.push(values);
  }
  const json = JSON.stringify(header);
  const text = Buffer.from(json.padEnd(Math.ceil(json.length / 8) * 8));
  const length = Buffer.alloc(8);
  length.writeUInt32LE(text.length);
  const config = { ...(JSON.parse(String(files["config.json"])) as object), num_hidden_layers: layers };
  return {
    ...files,
    "config.json": JSON.stringify(config),
    "model.safetensors": Buffer.concat([length, text, ...parts]),
  };
}

/** The log-probability of the next token, which identifies the weights. From 129 tokens on, the prefix cache is used. */
export async function logProbability(url: string, promptTokens: number, model = "acme/chat"): Promise<number> {
  const prompt = Array.from({ length: promptTokens }, (_, i) => 1000 + i);
  const body = JSON.stringify({ model, prompt, max_tokens: 1, temperature: 0, logprobs: 0 });
  const headers = { "content-type": "application/json" };
  const response = await fetch(`${url}/v1/completions`, { method: "POST", headers, body });
  const text = await response.text();
  assert.ok(response.ok, text);
  return (JSON.parse(text) as { choices: [{ logprobs: { token_logprobs: [number] } }] }).choices[0].logprobs
    .token_logprobs[0];
}

export function isSameAnswer(a: number, b: number): boolean {
  return Math.abs(a - b) < 1e-4;
}

/** Repeats `ask` for as long as `work` runs. */
export async function withTraffic<T>(ask: () => Promise<T>, pauseMs: number, work: () => Promise<unknown>) {
  const seen = { answers: [] as T[], failures: [] as unknown[] };
  const ending = new AbortController();
  const asking = (async () => {
    for (; !ending.signal.aborted; await setTimeout(pauseMs))
      await ask().then(
        (answer) => seen.answers.push(answer),
        (error: unknown) => seen.failures.push(error),
      );
  })();
  await work().finally(() => ending.abort());
  await asking;
  return seen;
}
