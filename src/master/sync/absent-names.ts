/**
 * Remembers the names of models that a store did not have when it was last asked. `org/name` means the Hub's model only
 * if the cluster has no such directory, so without this record it could not be resolved while the store is silent.
 * Other unknown names still fail then: the store may have a private model of that name. A site journals the names that
 * its home lacks, because its link may be down for days.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { baseName, isWithin, type Path, parentPath, relativePath } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "../state/proposer.ts";
import type { SyncedMount } from "./view.ts";

const absentNamesMax = 10_000;
const prefix = "absent/";
/** What follows a model's name: a revision, in either spelling, or a quantization. */
const suffix = /(?<=.)(?:[@:]|\.at\.).*$/s;

export type AbsentNamesDependencies = {
  readonly namespace: Pick<Namespace, "documents" | "find">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  readonly hubRoot: Path;
};

export class AbsentNames {
  readonly #deps: AbsentNamesDependencies;
  readonly #recent = new BoundedMap<string, true>({ entriesMax: absentNamesMax });

  constructor(dependencies: AbsentNamesDependencies) {
    this.#deps = dependencies;
  }

  /** Whether the path names a model that home lacked, a revision or quantization of it, or something in it. */
  has(path: Path, mount: SyncedMount): boolean {
    const model = isHome(mount) ? this.#unknownModelOf(path) : undefined;
    return model !== undefined && this.#deps.namespace.documents.setting(keyOf(model, mount)) !== undefined;
  }

  /**
   * Whether the path counts as absent while its store is silent or fails: like `has` for any store, or it is the name of a known
   * model with a suffix, which a directory could have too.
   */
  isPresumed(path: Path, mount: SyncedMount): boolean {
    const { namespace, hubRoot } = this.#deps;
    const cached = parentPath(path) === hubRoot ? repositoryOfDirectory(baseName(path)) : undefined;
    const named = cached === undefined ? path : (`${hubRoot}/${cached.name}` as Path);
    const [extra] = suffix.exec(baseName(named)) ?? [];
    if (extra !== undefined && namespace.find(named.slice(0, -extra.length) as Path)?.kind === "directory") return true;
    const model = this.#unknownModelOf(path);
    return model !== undefined && this.#recent.has(`${mount.id} ${model}`);
  }

  /** Called when the store says that the path does not exist. */
  async add(path: Path, mount: SyncedMount): Promise<void> {
    const { namespace, proposer } = this.#deps;
    if (this.#modelOf(path) !== path) return;
    this.#recent.set(`${mount.id} ${path}`, true);
    if (!isHome(mount) || namespace.documents.setting(keyOf(path, mount)) !== undefined) return;
    const timeMs = proposer.nowMs();
    const all = namespace.documents.settings(prefix, 2 * absentNamesMax);
    const oldest = all.length < absentNamesMax ? [] : all.toSorted((a, b) => Number(b.value) - Number(a.value));
    for (const { key } of oldest.slice(absentNamesMax - 1)) {
      await proposer.propose({ kind: "set-setting", key, value: null, timeMs });
    }
    await proposer.propose({ kind: "set-setting", key: keyOf(path, mount), value: String(timeMs), timeMs });
  }

  #unknownModelOf(path: Path): Path | undefined {
    const model = this.#modelOf(path);
    return model === undefined || this.#deps.namespace.find(model) !== undefined ? undefined : model;
  }

  /** `ROOT/org/name` or `ROOT/models--org--name`. */
  #modelOf(path: Path): Path | undefined {
    const { hubRoot } = this.#deps;
    if (!isWithin(path, hubRoot)) return undefined;
    const [first = "", second] = relativePath(path, hubRoot).split("/");
    if (repositoryOfDirectory(first)) return `${hubRoot}/${first}` as Path;
    return second === undefined ? undefined : (`${hubRoot}/${first}/${second.replace(/[@:].*$/s, "")}` as Path);
  }
}

function isHome({ options }: SyncedMount): boolean {
  return options["site"] !== undefined;
}

function keyOf(model: Path, { id }: SyncedMount): string {
  return prefix + digestHex("sha256", `${id} ${model}`);
}
