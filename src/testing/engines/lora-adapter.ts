/** A LoRA adapter for SmolLM2 with random weights, large enough to change its answers. */

import { Random } from "../../base/random.ts";

export function adapter(seed: number, layers = 30): Record<string, Buffer | string> {
  const [rank, width, random] = [8, 576, new Random(seed)];
  const tensorBytes = rank * width * 4;
  const names = Array.from({ length: layers }, (_, layer) => `base_model.model.model.layers.${layer}.self_attn.q_proj`);
  const shapes = names.flatMap((module) => [
    [`${module}.lora_A.weight`, [rank, width]] as const,
    [`${module}.lora_B.weight`, [width, rank]] as const,
  ]);
  const entries = shapes.map(([key, shape], i) => [
    key,
    { dtype: "F32", shape, data_offsets: [i * tensorBytes, (i + 1) * tensorBytes] },
  ]);
  const header = Buffer.from(JSON.stringify(Object.fromEntries(entries)));
  const length = Buffer.alloc(8);
  length.writeBigUInt64LE(BigInt(header.length));
  const values = Float32Array.from({ length: shapes.length * rank * width }, () => random.float() - 0.5);
  return {
    "adapter_config.json": JSON.stringify({ peft_type: "LORA", r: rank, lora_alpha: rank, target_modules: ["q_proj"] }),
    "adapter_model.safetensors": Buffer.concat([length, header, Buffer.from(values.buffer)]),
  };
}
