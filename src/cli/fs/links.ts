/** `fs ln`, and the handling of symbolic links that the other `fs` commands share. */

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdir, realpath, rename, rm, symlink } from "node:fs/promises";
import { dirname, posix, relative } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import { joinPath, type Path, parentPath, parsePath, rootPath } from "../../base/path.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import type { HeadpondFile } from "../../client/connect.ts";
import { mayNeedFollowing } from "../../client/links.ts";
import { readCurrent } from "../../client/read-current.ts";
import { type Commands, compatibilityFlag, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { readWithDeadline } from "../core/wait-deadline.ts";

export function addFsLink({ fs, signal }: Commands): void {
  leaf(fs, "ln", "Create a symbolic link", "headpond fs ln -sf step-200 /runs/7/latest", {
    details:
      "A relative target starts at the link's directory. Only a FUSE mount follows an absolute target, as a path of its machine.",
  })
    .argument("<target>", "Text that the link points to; it need not exist")
    .argument("<path>", "Link to create")
    .option("-s, --symbolic", "Create a symbolic link (required: there are no hard links)")
    .option("-f, --force", "Atomically replace a file or link at the path")
    .option("-r, --relative", "Take the target as a Headpond path, and store it relative to the link")
    .addOption(compatibilityFlag("-n", "a link at the path is never followed"))
    .addOption(compatibilityFlag("-T", "the path is always the link itself"))
    .run(signal, async (context, flags, text: string, word: string) => {
      if (flags["symbolic"] !== true)
        throw new HeadpondError("unsupported", "there are no hard links: add -s for a symbolic link");
      const path = parsePath(word);
      const directory = parentPath(path) ?? rootPath;
      const linkTarget = flags["relative"] === true ? posix.relative(directory, parsePath(text)) || "." : text;
      await createLink(context, linkTarget, path, { replace: flags["force"] === true });
      context.output.result({ path, linkTarget }, () => {
        if (context.flags.verbose === true) context.output.line(`${path} -> ${linkTarget}`);
        if (!linkTarget.startsWith("/")) return;
        context.output.note(`only a FUSE mount follows an absolute target: add -r if ${linkTarget} is a Headpond path`);
      });
    });
}

/** With `replace`, readers see the old file or the new link, and never a missing path. */
export async function createLink(
  context: Context,
  target: string,
  path: Path,
  { replace }: { readonly replace: boolean },
): Promise<void> {
  const { signal } = context;
  const client = context.client();
  try {
    await client.symlink(target, path, { signal });
    return;
  } catch (error) {
    if (!replace || !(error instanceof HeadpondError) || error.code !== "already-exists") throw error;
  }
  // Not `.headpond-*.tmp`: a `file://` store reserves those names for its own writes.
  const temporary = joinPath(parentPath(path) ?? rootPath, `.link-${randomUUID()}.tmp`);
  await client.symlink(target, temporary, { signal });
  await client.rename(temporary, path, { signal }).catch(async (error: unknown) => {
    await client.remove(temporary).catch(() => {});
    throw error;
  });
}

/** Like `client.withFile`, for the file that `path` leads to. */
export function withFollowedFile<T>(
  context: Context,
  path: Path,
  use: (file: HeadpondFile) => Promise<T>,
  hasSent = (): boolean => false,
): Promise<T> {
  const read = async (): Promise<T> => {
    await using file = await openFollowing(context, path);
    return await use(file);
  };
  return readCurrent(read, { clock: context.clock, signal: context.signal, hasSent });
}

/** Writes the chunks that `read` picks from the file to standard output, with backpressure. Resolves with its size. */
export function printFile(
  context: Context,
  path: Path,
  read: (file: HeadpondFile, signal: AbortSignal) => AsyncIterable<Uint8Array>,
): Promise<number> {
  let hasSent = false;
  const print = async (file: HeadpondFile): Promise<number> => {
    const take = (chunk: Uint8Array): Promise<unknown> | undefined => {
      hasSent = true;
      return process.stdout.write(chunk) ? undefined : once(process.stdout, "drain");
    };
    await readWithDeadline(context, path, (signal) => read(file, signal), take);
    return file.sizeBytes;
  };
  return withFollowedFile(context, path, print, () => hasSent);
}

async function openFollowing(context: Context, path: Path): Promise<HeadpondFile> {
  const { signal } = context;
  const client = context.client();
  try {
    return await client.open(path, { signal });
  } catch (error) {
    if (!mayNeedFollowing(error)) throw error;
    return client.open((await client.followLinks(path, { signal })).path, { signal });
  }
}

/**
 * Creates or replaces a local link, unless it could lead out of `root`: a later copy would then write through it to
 * wherever its author chose. Returns whether it did.
 */
export async function createLocalLink(root: string, target: string, path: string): Promise<boolean> {
  await mkdir(dirname(path), { recursive: true });
  if (!staysWithin(target, relative(await realpath(root), await realpath(dirname(path))))) return false;
  const temporary = `${dirname(path)}/.headpond-${randomUUID()}.tmp`;
  try {
    await symlink(target, temporary);
    await rename(temporary, path);
  } catch (error) {
    await rm(temporary, { force: true });
    throw explainSystemError(error, path) ?? error;
  }
  return true;
}

/**
 * Whether a link in `directory`, which is relative to a root, leads to something within that root. `..` is accepted only
 * at the start of the target: after a name, which may be another link, its result is unknown.
 */
export function staysWithin(target: string, directory: string): boolean {
  const namesOf = (text: string): string[] => text.split("/").filter((name) => name !== "" && name !== ".");
  const names = namesOf(target);
  const above = namesOf(directory);
  const ups = names.lastIndexOf("..") + 1;
  if (target.startsWith("/") || above.includes("..")) return false;
  return ups <= above.length && names.slice(0, ups).every((name) => name === "..");
}
