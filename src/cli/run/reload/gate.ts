/** Adds headpond_gate.py to the engine's command. The build puts that file beside the bundle. */

import { open } from "node:fs/promises";
import { basename } from "node:path";
import type { Environment } from "../../artifacts/engine-process.ts";

export type GateSettings = {
  readonly secret: string;
  readonly apiKeys: readonly string[];
  readonly startsClosed?: boolean;
};

const shebangBytesMax = 512;

export function withGate(argv: readonly string[], environment: Environment, settings: GateSettings | undefined) {
  if (settings === undefined) return { argv, environment };
  const PYTHONPATH = [environment["PYTHONPATH"], import.meta.dirname].filter(Boolean).join(":");
  return {
    argv: [...argv, "--middleware", "headpond_gate.Gate"],
    environment: { ...environment, PYTHONPATH, _HEADPOND_GATE: JSON.stringify(settings) },
  };
}

/** Why the engine would not start with the gate, if that can be known. */
export async function whyNoGate(program: string, argv: readonly string[], environment: Environment) {
  if (Number(environment["VLLM_USE_RUST_FRONTEND"])) return "vLLM's Rust frontend takes no middleware";
  const isPython = basename(program).startsWith("python");
  const options = isPython ? argv.slice(1, argv.indexOf("-m")) : await shebangOf(program).catch(() => []);
  const option = options.find((word) => /^-[bBdOPqsSu]*[EI]/.test(word));
  return option && `Python's option ${option} keeps vLLM from importing Headpond's middleware`;
}

async function shebangOf(program: string): Promise<string[]> {
  await using file = await open(program);
  const { buffer, bytesRead } = await file.read(Buffer.alloc(shebangBytesMax));
  return /^#!.*python.*/.exec(buffer.toString("utf8", 0, bytesRead))?.[0].split(/\s+/) ?? [];
}
