/** The environment variables that put the caches of engines and their compilers into one directory. */

import { join, resolve } from "node:path";

/** Each variable with its subdirectory. */
const caches: readonly (readonly [variable: string, directory: string])[] = [
  ["VLLM_CACHE_ROOT", "vllm"],
  ["TORCHINDUCTOR_CACHE_DIR", "inductor"],
  ["TRITON_CACHE_DIR", "triton"],
  ["FLASHINFER_WORKSPACE_BASE", "flashinfer"],
  ["DG_JIT_CACHE_DIR", "deep_gemm"],
  ["SGLANG_DG_CACHE_DIR", "deep_gemm"],
  ["SGLANG_CACHE_DIR", "sglang"],
  ["SGLANG_JIT_CACHE_DIR", "sglang_jit"],
  ["TVM_FFI_CACHE_DIR", "tvm_ffi"],
  ["TILELANG_CACHE_DIR", "tilelang"],
  ["CUTE_DSL_CACHE_DIR", "cute_dsl"],
  ["CUDA_CACHE_PATH", "cuda"],
  ["TLLM_LLMAPI_BUILD_CACHE_ROOT", "tensorrt_llm"],
];

/** Returns absolute paths, because the engine may start in another working directory. */
export function engineCaches(directory: string): Readonly<Record<string, string>> {
  return Object.fromEntries(caches.map(([variable, name]) => [variable, join(resolve(directory), name)]));
}
