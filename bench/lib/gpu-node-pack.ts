/** Packs `gpu-node` with Node, the built program and the Run:ai streamer, for a machine that has only Python and PyTorch. */

import { execFileSync } from "node:child_process";
import { cp, glob, rm, stat, writeFile } from "node:fs/promises";
import { basename, join, resolve } from "node:path";
import { findS3Clients } from "../../src/testing/processes/s3-clients.ts";
import { withDirectory } from "./processes.ts";

const root = join(import.meta.dirname, "../..");
const launcher = `#!/bin/sh
here=$(dirname "$(readlink -f "$0")")
export HEADPOND_PROGRAM="$here/bin/headpond"
exec "$here/node" "$here/bench/lib/run.js" gpu-node --python python3 --packages "$here/python" "$@"
`;
/** Files for other platforms and for debugging. */
const unused = [
  "node_modules/**/{*musl*,node.abi*}",
  "node_modules/*/{src,doc,vendor,dependencies}/**/*.{c,cc,h,hh,md}",
  "**/*.map",
];

/** Copies the streamer's packages. They suit any Python, except numpy, which is left to the one that has PyTorch. */
export async function copyStreamer(target: string): Promise<string> {
  const { streamer } = await findS3Clients();
  if ("missing" in streamer) throw new Error(streamer.missing);
  const isNeeded = (path: string): boolean =>
    !/^(numpy|__pycache__)/.test(basename(path)) && !/\/botocore\/data\/(?!(s3|sts)$)[^/.]+$/.test(path);
  for await (const packages of glob(join(streamer.bin, "../lib/*/site-packages"))) {
    await cp(packages, target, { recursive: true, filter: isNeeded });
  }
  return target;
}

/** Writes a .tar.xz file with the folder `gpu-node`, and returns its size. */
export function pack(file: string): Promise<number> {
  return withDirectory(async (parent) => {
    const directory = join(parent, "gpu-node");
    execFileSync(process.execPath, [join(root, "scripts/build.mjs"), "--standalone", directory]);
    await bundleBenchmark(join(directory, "bench/lib"));
    await copyStreamer(join(directory, "python"));
    for await (const path of glob(unused, { cwd: directory }))
      await rm(join(directory, path), { recursive: true, force: true });
    execFileSync("strip", ["-o", join(directory, "node"), process.execPath]);
    for await (const path of glob("**/*.{so,node}", { cwd: directory })) execFileSync("strip", [join(directory, path)]);
    await writeFile(join(directory, "run"), launcher, { mode: 0o755 });
    execFileSync("tar", [
      "-cf",
      resolve(file),
      "-I",
      "xz -T0 --x86 --lzma2=preset=4,dict=8MiB",
      "-C",
      parent,
      "gpu-node",
    ]);
    return (await stat(file)).size;
  });
}

/** The bundled modules look for their scripts, and for package.json, from `directory`. */
async function bundleBenchmark(directory: string): Promise<void> {
  const { build, stop } = await import("esbuild");
  await build({
    entryPoints: [join(root, "bench/run.ts"), join(root, "bench/lib/tensor-bucket.ts")],
    entryNames: "[name]",
    outdir: directory,
    bundle: true,
    format: "esm",
    platform: "node",
    external: ["@node-rs/crc32", "koffi", "lmdb", "esbuild"],
    // Some modules of other benchmarks are also programs.
    define: { "import.meta.main": "false" },
    banner: { js: 'const require = process.getBuiltinModule("node:module").createRequire(import.meta.url);' },
  });
  await stop();
  await cp(join(import.meta.dirname, "gpu-load.py"), join(directory, "gpu-load.py"));
}
