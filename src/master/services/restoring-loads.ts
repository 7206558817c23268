/**
 * A caller with only `read` may start a cached model. While a worker copies the model's separated files, it is not READY
 * there, and clients ask for a load. Such a load fetches nothing that the worker would not get anyway, so it is allowed.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import { parsePath, relativePath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { LoadRequest } from "../../rpc/master/jobs.ts";
import { selectedFiles } from "../models/subsets.ts";
import type { SeparatedCopies } from "../sharing/separated-copies.ts";
import type { BlockMap } from "../workers/block-map.ts";

type Dependencies = {
  readonly namespace: Pick<Namespace, "find" | "walk" | "describeStatus">;
  readonly separated: Pick<SeparatedCopies, "isIdle" | "isCaching" | "has">;
  readonly blockMap: Pick<BlockMap, "isComplete">;
};

/** The walk does not pause, and models are far smaller. */
const rowsMax = 10_000;

export function isRestoringLoad({ namespace, separated, blockMap }: Dependencies, request: LoadRequest): boolean {
  const worker = /^worker=([^,]+)$/.exec(request.to)?.[1] as WorkerId | undefined;
  const path = parsePath(request.path);
  if (separated.isIdle || worker === undefined || request.pin === true || request.base !== undefined) return false;
  if (namespace.find(path)?.kind !== "directory") return false;
  const all: FileDescriptor[] = [];
  let rows = 0;
  for (const page of namespace.walk(path, rowsMax)) {
    rows += page.length;
    if (rows >= rowsMax) return false;
    const own = page.filter((status) => status.kind === "file" && belongsToModel(relativePath(status.path, path)));
    all.push(...own.flatMap((status) => namespace.describeStatus(status) ?? []));
  }
  if (!all.some(({ id }) => separated.has(id))) return false;
  const selection = normalizeSelection(request.selection);
  return (selection === undefined ? all : selectedFiles({ path, files: all }, selection)).every(
    ({ id, inodeId, contentVersion, sizeBytes }) =>
      sizeBytes === 0 || blockMap.isComplete(worker, inodeId, contentVersion) || separated.isCaching(worker, id),
  );
}
