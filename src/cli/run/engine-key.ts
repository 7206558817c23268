/** Determines the key of an engine's compile caches from its command line, its installation and its models. */

import { execFile } from "node:child_process";
import { open, realpath } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { promisify } from "node:util";
import { findCpuFeatures } from "../../artifacts/gpu.ts";
import { configurationIn, configurationInCluster } from "../../artifacts/model-configuration.ts";
import { wantedSet } from "../../artifacts/shared-sets.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Wanted } from "../artifacts/compile-caches.ts";
import { type Flags, keyOfFlags, sharedOwnerOf } from "../artifacts/key-flags.ts";
import type { Context } from "../core/context.ts";
import { enginePackageOf, layoutOf } from "./engine-command.ts";
import { inputsOf, seesCommit } from "./engine-inputs.ts";
import type { EngineModel } from "./engine-models.ts";

/** Reading a package's metadata does not import it, so only a stalled disk takes this long. */
const timeoutMs = 30_000;
const shebangBytesMax = 256;
/** With the engine, these stand for the image. */
const compilerPackages = ["torch", "triton", "flashinfer-python", "transformers"];

/** Undefined if the command is not an engine with compile caches. Throws `invalid` if a part must be given. */
export async function engineKey(
  context: Context,
  flags: Flags,
  program: string,
  argv: readonly string[],
  models: readonly [EngineModel, ...EngineModel[]],
): Promise<Wanted | undefined> {
  const [engine, ...compilers] =
    flags["engine"] === undefined ? await installedEngine(program, argv) : [String(flags["engine"])];
  if (engine === undefined) return undefined;
  const gpu = flags["gpu"] ?? (engine.endsWith("+cpu") ? "cpu" : "auto");
  const { key } = await keyOfFlags({ ...flags, engine, gpu, layout: flags["layout"] ?? layoutOf(argv) });
  const configurations = await Promise.all(
    models.map(async ({ directory, loading, commit }) => {
      if (loading !== undefined) return configurationInCluster(context.client(), loading, commit, context.signal);
      return directory === undefined ? commit : configurationIn(directory, commit);
    }),
  );
  const owner = { model: models[0].source.path, commit: models[0].commit };
  const { model } = sharedOwnerOf(context, owner);
  const cpu = key.gpu === "cpu" ? await findCpuFeatures() : [];
  const inputs = [model, inputsOf(argv, process.env, models), configurations, compilers, process.arch, cpu];
  return {
    owner,
    key,
    shared: wantedSet(model, key, inputs, seesCommit(argv, process.env) ? owner.commit : undefined),
  };
}

/** Returns the engine's name and version, followed by the versions of its compilers. */
export async function installedEngine(program: string, argv: readonly string[]): Promise<readonly string[]> {
  const name = enginePackageOf(argv);
  if (name === undefined) return [];
  const compilers = `[d.version for n in ${JSON.stringify(compilerPackages)} for d in m.distributions(name=n)]`;
  const script = `import importlib.metadata as m; print(m.version("${name}"), *${compilers})`;
  try {
    const { stdout } = await promisify(execFile)(await pythonOf(program), ["-c", script], { timeout: timeoutMs });
    return `${name}-${stdout.trim()}`.split(" ");
  } catch (error) {
    throw new HeadpondError("invalid", `cannot determine the version of ${name}: add e.g. --engine ${name}-0.12`, {
      cause: error,
    });
  }
}

/** The interpreter of a console script. Installers write a shell wrapper if its path is too long for a shebang. */
async function pythonOf(program: string): Promise<string> {
  if (basename(program).startsWith("python")) return program;
  await using file = await open(program);
  const { buffer, bytesRead } = await file.read(Buffer.alloc(shebangBytesMax));
  const interpreter = /^#!\s*(?:\S*\/env\s+)?(\S*python[\d.]*)\s/.exec(buffer.toString("utf8", 0, bytesRead))?.[1];
  return interpreter ?? join(dirname(await realpath(program)), "python");
}
