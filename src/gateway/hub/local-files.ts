/** Lists and sends the files of a commit that are in a directory of this machine. Needs neither a master nor the Hub. */

import { open, readdir, stat } from "node:fs/promises";
import { join, relative } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import { rootPath } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { HubCommit, type HubFile, type ListedFile } from "./commit.ts";
import { beginDownload } from "./resolve.ts";

export type LocalFile = ListedFile & { readonly location: string };

const chunkBytes = MiB;

/** The files below `directory`, which may be symbolic links, by relative path. */
export async function filesBelow(directory: string): Promise<Map<string, string>> {
  const entries = await readdir(directory, { recursive: true, withFileTypes: true });
  const locations = entries
    .filter((entry) => !entry.isDirectory())
    .map(({ parentPath, name }) => join(parentPath, name));
  return new Map(locations.map((location) => [relative(directory, location), location]));
}

/** Each directory has one selection of the commit's files. */
export async function localCommit(commit: string, directories: readonly string[]): Promise<HubCommit<LocalFile>> {
  const locations = new Map((await Promise.all(directories.map(filesBelow))).flatMap((files) => [...files]));
  const files = [...locations].map(async ([path, location]) => {
    const { size, mtimeMs } = await stat(location);
    const etag = digestHex("sha1", `${commit}\0${path}`);
    return { path, file: { location, etag, sizeBytes: size, modifiedMs: Math.floor(mtimeMs) } };
  });
  return new HubCommit({ path: rootPath, commit, files: await Promise.all(files) });
}

export async function sendLocalFile(
  entry: HubFile<LocalFile>,
  commit: string,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const body = beginDownload({ entry, commit, conditions: request.headers, isResumable: true }, request, response);
  if (body === undefined) return;
  await using file = await open(entry.file.location);
  response.head(body.isPart ? 206 : 200, { ...body.headers, "content-length": body.length });
  const buffer = Buffer.allocUnsafe(Math.min(chunkBytes, body.length));
  for (let sent = 0; sent < body.length; ) {
    const length = Math.min(buffer.length, body.length - sent);
    const { bytesRead } = await file.read(buffer, 0, length, body.position + sent);
    if (bytesRead === 0) throw new HeadpondError("corrupt", `${entry.file.location} is shorter than it was`);
    await response.write(buffer.subarray(0, bytesRead));
    sent += bytesRead;
  }
  response.end();
}
