/** Lists and sends the files of a commit that are in a directory of this machine. Needs neither a master nor the Hub. */

import { errnoOf } from "../../base/errors.ts";
import { rootPath } from "../../base/path.ts";
import { copyLocalRange, filesBelow, statLocalFile } from "../../io/disk/local-tree.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { HubCommit, type HubFile, type ListedFile } from "./commit.ts";
import { beginDownload } from "./resolve.ts";

export type LocalFile = ListedFile & { readonly location: string };

/** Each directory has one selection of the commit's files. */
export async function localCommit(commit: string, directories: readonly string[]): Promise<HubCommit<LocalFile>> {
  const locations = new Map((await Promise.all(directories.map(filesBelow))).flatMap((files) => [...files]));
  const files = [...locations].map((each) => listedFile(commit, each));
  return new HubCommit({ path: rootPath, commit, files: await Promise.all(files) });
}

/** Leaves out the links whose files have been evicted. */
export async function detachedCommit(commit: string, directory: string): Promise<HubCommit<LocalFile>> {
  const files = [...(await filesBelow(directory))].map((each) =>
    listedFile(commit, each).catch((error: unknown) => {
      if (errnoOf(error) !== "ENOENT") throw error;
      return [];
    }),
  );
  return new HubCommit({ path: rootPath, commit, files: (await Promise.all(files)).flat() });
}

async function listedFile(commit: string, [path, location]: readonly [string, string]) {
  const etag = digestHex("sha1", `${commit}\0${path}`);
  return { path, file: { location, etag, ...(await statLocalFile(location)) } };
}

export async function sendLocalFile(
  entry: HubFile<LocalFile>,
  commit: string,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const body = beginDownload({ entry, commit, conditions: request.headers, isResumable: true }, request, response);
  if (body === undefined) return;
  const sendHead = (): void =>
    response.head(body.isPart ? 206 : 200, { ...body.headers, "content-length": body.length });
  await copyLocalRange(entry.file.location, body, sendHead, (chunk) => response.write(chunk));
  response.end();
}

/** Returns false, and sends nothing, unless the request is for a range within `head`, the file's first bytes. */
export async function sendFromHead(
  { entry, commit }: { readonly entry: HubFile; readonly commit: string },
  head: Uint8Array | undefined,
  request: HttpRequest,
  response: HttpResponse,
): Promise<boolean> {
  const { range } = request.headers;
  const last = Number(/^bytes=\d+-(\d+)$/.exec(range ?? "")?.[1]);
  if (head === undefined || !(Math.min(last + 1, entry.file.sizeBytes) <= head.length)) return false;
  const body = beginDownload({ entry, commit, conditions: { range }, isResumable: true }, request, response);
  if (body === undefined) return true;
  response.head(body.isPart ? 206 : 200, { ...body.headers, "content-length": body.length });
  await response.write(head.subarray(body.position, body.position + body.length));
  response.end();
  return true;
}
