/** Determines the key of an engine's compile caches from its command line and its installation, where no option gives it. */

import { execFile } from "node:child_process";
import { open, realpath } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { promisify } from "node:util";
import { HeadpondError } from "../../base/errors.ts";
import type { ArtifactKey } from "../artifacts/artifact-key.ts";
import { type Flags, keyOfFlags } from "../artifacts/key-flags.ts";
import { enginePackageOf, layoutOf } from "./engine-command.ts";

/** Reading a package's metadata does not import it, so only a stalled disk takes this long. */
const timeoutMs = 30_000;
const shebangBytesMax = 256;

/** Undefined if the command is not an engine with compile caches. Throws `invalid` if a part must be given. */
export async function engineKey(
  flags: Flags,
  program: string,
  argv: readonly string[],
): Promise<ArtifactKey | undefined> {
  const engine = (flags["engine"] as string | undefined) ?? (await installedEngine(program, argv));
  if (engine === undefined) return undefined;
  const gpu = flags["gpu"] ?? (engine.endsWith("+cpu") ? "cpu" : "auto");
  return (await keyOfFlags({ ...flags, engine, gpu, layout: flags["layout"] ?? layoutOf(argv) })).key;
}

async function installedEngine(program: string, argv: readonly string[]): Promise<string | undefined> {
  const name = enginePackageOf(argv);
  if (name === undefined) return undefined;
  const script = `import importlib.metadata as m; print(m.version("${name}"))`;
  try {
    const { stdout } = await promisify(execFile)(await pythonOf(program), ["-c", script], { timeout: timeoutMs });
    return `${name}-${stdout.trim()}`;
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
