/**
 * The FUSE capabilities of older kernels, from `fuse_send_init` in `fs/fuse/inode.c`. A real mount gets them by an edit
 * of the INIT request that its keeper reads. The running kernel then uses only what the reply asks for, but it keeps
 * the fixes and the open flags that need no negotiation, such as FOPEN_NOFLUSH.
 */

import { edit } from "../simulators/planted-copy.ts";
import { plantedEnvironment } from "../simulators/planted-process.ts";

/** `flagBits`: the kernel offers none of the INIT flags from this bit on. */
export const kernels = {
  // The last flag is FUSE_SETXATTR_EXT.
  "5.15": { minor: 34, flagBits: 30 },
  // It adds FUSE_INIT_EXT, FUSE_SECURITY_CTX and FUSE_HAS_INODE_DAX.
  "6.1": { minor: 37, flagBits: 34 },
  current: { minor: 999, flagBits: 64 },
} as const;

export type KernelName = keyof typeof kernels;

export const kernelNames = Object.keys(kernels) as readonly KernelName[];

/** `FUSE_KERNEL` selects it for all mounts of a test run. */
export function defaultKernel(): KernelName {
  const wanted = process.env["FUSE_KERNEL"] ?? "current";
  const name = kernelNames.find((known) => known === wanted);
  if (name === undefined) throw new Error(`FUSE_KERNEL is ${wanted}: write one of ${kernelNames.join(", ")}`);
  return name;
}

/** For `headpond fuse mount`. */
export function kernelEnvironment(name: KernelName): Record<string, string> {
  if (name === "current") return {};
  const { minor, flagBits } = kernels[name];
  const limited = `({ ...init, minor: Math.min(init.minor, ${minor}), flags: BigInt.asUintN(${flagBits}, init.flags) })`;
  const read = "await readInit(device, clock)";
  return plantedEnvironment([edit("gateway/fuse/create-mount", read, `((init) => ${limited})(${read})`)]);
}
