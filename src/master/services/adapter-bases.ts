/** Finds the directories that a LoRA adapter names as its base model, in the `adapter_config.json` that PEFT writes. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, ignoring, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { parseModelJson } from "../../base/models/abridged-json.ts";
import { repositoryOfDirectory, snapshotOf, versionOfPath } from "../../base/models/hub-layout.ts";
import { baseName, type Path, parentPath, pathNames } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { FileReader } from "../models/file-reader.ts";
import type { Model } from "../models/unit-scan.ts";
import type { VersionDirectories } from "../models/version-directories.ts";

/** `names`: the parts of the base's path or name. */
type Base = { readonly names: readonly string[]; readonly revision: string | undefined };

const configBytesMax = MiB;
const configsMax = 100_000;

export type AdapterBasesDependencies = {
  readonly reader: Pick<FileReader, "readCached">;
  readonly namespace: Pick<Namespace, "find" | "mounts" | "isUsed">;
  readonly versionDirectories: Pick<VersionDirectories, "ofRevision">;
  readonly hubRoot: Path;
};

export class AdapterBases {
  readonly #deps: AdapterBasesDependencies;
  /** By content. */
  readonly #bases = new BoundedMap<FileDescriptor["id"], { readonly base: Base | undefined }>({
    entriesMax: configsMax,
    isObsolete: (id) => !this.#deps.namespace.isUsed(id),
  });

  constructor(dependencies: AdapterBasesDependencies) {
    this.#deps = dependencies;
  }

  /**
   * A trainer writes the path that it saw, whose beginning means nothing here. So this returns every directory that its
   * end may mean, also in `series`. Throws `unavailable` if the configuration cannot be read.
   */
  async of(model: Model, series: Path, signal: AbortSignal): Promise<Path[]> {
    // An adapter of the Hub has its base there.
    if (snapshotOf(model.path) !== undefined) return [];
    const found = new Set<Path>();
    for (const file of model.files.filter(({ path }) => baseName(path) === "adapter_config.json")) {
      const { names = [], revision } = (await this.#read(file, signal)) ?? {};
      for (const directory of this.#directoriesOf(names, file.path, series)) {
        const version =
          revision &&
          (await this.#deps.versionDirectories.ofRevision(directory, revision).catch(ignoring("not-found")));
        found.add(version ? version.path : directory);
      }
    }
    return [...found];
  }

  #directoriesOf(names: readonly string[], config: Path, series: Path): Path[] {
    const { namespace, hubRoot } = this.#deps;
    if (names.length === 0) return [];
    // A worker's name for a model outside the Hub root does not show its path, so only the commit tells.
    if (names[0] === "_local") return [series];
    const adapter = parentPath(config) ?? config;
    const roots = [hubRoot, parentPath(series) ?? series, ...namespace.mounts().map(({ path }) => path), "/" as Path];
    const endings = names.slice(0, -1).map((_, i) => names.slice(i));
    const candidates = [
      ...[adapter, parentPath(adapter) ?? adapter].map((from) => below(from, names)),
      ...roots.flatMap((root) => endings.map((ending) => below(root, ending))),
    ];
    return [...new Set(candidates)].filter((path) => namespace.find(path)?.kind === "directory");
  }

  async #read(file: FileDescriptor, signal: AbortSignal): Promise<Base | undefined> {
    if (file.sizeBytes === 0 || file.sizeBytes > configBytesMax) return undefined;
    const known = this.#bases.get(file.id);
    if (known !== undefined) return known.base;
    const bytes = await this.#deps.reader.readCached(file, 0, file.sizeBytes, signal).catch((error: unknown) => {
      signal.throwIfAborted();
      const message = `an adapter that is in use may need any version, and its configuration cannot be read (${toHeadpondError(error).code}): see \`headpond doctor\``;
      throw new HeadpondError("unavailable", message, { retryable: false, cause: error });
    });
    const base = baseOf(parseModelJson(bytes));
    this.#bases.set(file.id, { base });
    return base;
  }
}

function baseOf(config: unknown): Base | undefined {
  const { base_model_name_or_path: text, revision } = (config ?? {}) as Record<string, unknown>;
  if (typeof text !== "string") return undefined;
  const [, path = text, named] = /^(.*)@([^@/\\]+)$/s.exec(text.trim()) ?? [];
  const names = path
    .trim()
    .split(/[/\\]/)
    .filter((name) => name !== "" && name !== ".");
  return (
    exportedBase(names.join("/")) ?? { names, revision: named ?? (typeof revision === "string" ? revision : undefined) }
  );
}

/** A worker's directory of a commit, or a snapshot in a cache of Hub clients. */
function exportedBase(path: string): Base | undefined {
  const version = versionOfPath(path);
  if (version !== undefined) return { names: version.name.split("/"), revision: version.commit };
  const snapshot = snapshotOf(path);
  const repository = snapshot && repositoryOfDirectory(snapshot.repository.split("/").at(-1) ?? "");
  return repository && { names: repository.name.split("/"), revision: snapshot?.commit };
}

function below(root: Path, names: readonly string[]): Path {
  const all = [...pathNames(root)];
  for (const name of names) {
    if (name === "..") all.pop();
    else all.push(name);
  }
  return `/${all.join("/")}` as Path;
}
