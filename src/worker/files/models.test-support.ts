/** Models, and the masters' view of them, for tests of exports. */

import { present } from "../../base/assert.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { ModelCatalogue } from "../../base/models/catalogue.ts";
import type { Path } from "../../base/path.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { hexContents } from "../../testing/faults/cached-files.ts";
import { type TestCluster, type TestWorkerOptions, testBlockBytes } from "../cluster.test-support.ts";
import type { Worker } from "../worker.ts";
import type { LeaseRequest } from "./lease-store.ts";
import { modelFilesLimits } from "./model-files.ts";

export const sizeBytes = 4 * testBlockBytes + 9;
export const commits = ["a".repeat(40), "b".repeat(40)] as const;

export type Version = {
  readonly path: string;
  readonly version: string;
  readonly files: ReadonlyMap<string, FileDescriptor>;
};

/** What the masters of a test say. */
export class Catalogue implements ModelCatalogue {
  readonly models: Version[] = [];
  readonly named: { name: Path; path: Path; commit?: string }[] = [];
  mainCommit: string | undefined;

  async ready(): Promise<readonly { readonly path: Path; readonly version: string }[]> {
    return this.models.map(({ path, version }) => ({ path: path as Path, version }));
  }

  async files(path: Path, version: string): Promise<readonly (readonly [string, FileVersionId])[]> {
    const model = this.models.find((candidate) => candidate.path === path && candidate.version === version);
    return Array.from(model?.files ?? [], ([name, { id }]) => [name, id]);
  }

  async aliases(): Promise<Catalogue["named"]> {
    return this.named;
  }

  async main(): Promise<string | undefined> {
    return this.mainCommit;
  }
}

export const quick: TestWorkerOptions = {
  links: new NodeLinks(),
  showsModels: true,
  limits: { files: { ...modelFilesLimits, settleMs: 1, checkMs: 20, followMs: 0, replacedKeptMs: 0 } },
};

/** A model of a large, a small and an empty file. */
export function addModel(
  cluster: TestCluster,
  path: string,
  version: string = commits[0],
): Version & { bytes: Uint8Array } {
  const large = cluster.addFile(sizeBytes, { path: `${path}/onnx/model.safetensors` });
  const small = cluster.addFile(100, { path: `${path}/config.json` });
  const empty = cluster.addFile(0, { path: `${path}/empty` });
  const files = new Map([
    ["onnx/model.safetensors", large.file],
    ["config.json", small.file],
    ["empty", empty.file],
  ]);
  return { path, version, files, bytes: large.bytes };
}

export async function load(cluster: TestCluster, worker: Worker, model: Version): Promise<void> {
  for (const file of model.files.values()) {
    await worker.cache.open(file);
    await cluster.getBytes(worker, file.id);
  }
  const isWhole = ({ id }: FileDescriptor): boolean => worker.cache.get(id)?.isComplete === true;
  await cluster.until("the model is whole", () => [...model.files.values()].every(isWhole));
}

export function contentOf(directory: string): Record<string, string> {
  return hexContents(directory, ["config.json", "empty", "onnx/model.safetensors"]);
}

export function rightContent(cluster: TestCluster, model: Version): Record<string, string> {
  const bytes = (name: string): string =>
    Buffer.from(cluster.memory.peek(model.files.get(name)?.key ?? "") ?? []).toString("hex");
  return { "config.json": bytes("config.json"), empty: "", "onnx/model.safetensors": bytes("onnx/model.safetensors") };
}

/** Loads and exports a model, and returns a request to lease it. */
export async function exported(cluster: TestCluster, worker: Worker, catalogue: Catalogue, model: Version) {
  await load(cluster, worker, model);
  catalogue.models.push(model);
  const find = () => worker.files?.shown().find(({ path, commit }) => path === model.path && commit === model.version);
  await cluster.until("it is exported", () => find() !== undefined);
  const { path, directory } = present(find(), "the export");
  const request = { key: crypto.randomUUID(), path, directory, kind: "permanent", durationMs: 1, holder: "a test" };
  return request as LeaseRequest;
}

export function idsOf(model: Version): FileVersionId[] {
  return [...model.files.values()].map(({ id }) => id);
}
