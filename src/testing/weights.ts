/** Synthetic BF16 weights and safetensors files, which compress like real ones. */

import type { Random } from "../base/random.ts";

export type Tensors = Readonly<Record<string, Uint8Array>>;

/** Roughly normally distributed, with a standard deviation of 0.02. */
export function bf16Weights(random: Random, count: number): Uint8Array {
  const value = new Float32Array(1);
  const halves = new Uint16Array(value.buffer);
  const weights = new Uint16Array(count);
  for (let i = 0; i < count; i++) {
    value[0] = 0.04 * (random.float() + random.float() + random.float() - 1.5);
    weights[i] = halves[1] as number;
  }
  return new Uint8Array(weights.buffer);
}

/** A training step that moves `share` of the elements to a neighbouring value. */
export function afterStep(random: Random, tensors: Tensors, share: number): Tensors {
  const step = (bytes: Uint8Array): Uint8Array => {
    const before = new Uint16Array(Uint8Array.from(bytes).buffer);
    return new Uint8Array(before.map((each) => (random.chance(share) ? each + random.pick([-1, 1]) : each)).buffer);
  };
  return Object.fromEntries(Object.entries(tensors).map(([name, bytes]) => [name, step(bytes)]));
}

/** With `isUnpadded`, the tensors begin at an odd offset. */
export function safetensorsFile(tensors: Tensors, isUnpadded = false): Uint8Array {
  let end = 0;
  const entries = Object.entries(tensors).map(([name, { length }]) => {
    end += length;
    return [name, { dtype: "BF16", shape: [length / 2], data_offsets: [end - length, end] }] as const;
  });
  const json = JSON.stringify(Object.fromEntries(entries));
  const header = Buffer.from(json.padEnd(8 * Math.ceil(json.length / 8) + (isUnpadded ? 1 : 0)));
  const prefix = Buffer.alloc(8);
  prefix.writeUInt32LE(header.length);
  return Buffer.concat([prefix, header, ...Object.values(tensors)]);
}
