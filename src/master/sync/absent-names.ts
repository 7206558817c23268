/**
 * Journals the names of models that a site's home did not have when it was last asked. `org/name` means the Hub's model
 * only if the cluster has no such directory, so without this record it could not be resolved while the link is down.
 * Other unknown names still fail then: home may have a private model of that name.
 */

import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { isWithin, type Path, relativePath } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "../state/proposer.ts";
import type { SyncedMount } from "./view.ts";

const absentNamesMax = 10_000;
const prefix = "absent/";

export type AbsentNamesDependencies = {
  readonly namespace: Pick<Namespace, "documents" | "find">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  readonly hubRoot: Path;
};

export class AbsentNames {
  readonly #deps: AbsentNamesDependencies;

  constructor(dependencies: AbsentNamesDependencies) {
    this.#deps = dependencies;
  }

  /** Whether the path names such a model, a revision or quantization of it, or something in it. */
  has(path: Path, mount: SyncedMount): boolean {
    const { namespace } = this.#deps;
    const model = this.#modelOf(path, mount);
    if (model === undefined || namespace.find(model) !== undefined) return false;
    return namespace.documents.setting(keyOf(model, mount)) !== undefined;
  }

  /** Called when home says that the path does not exist. */
  async add(path: Path, mount: SyncedMount): Promise<void> {
    const { namespace, proposer } = this.#deps;
    if (this.#modelOf(path, mount) !== path || namespace.documents.setting(keyOf(path, mount)) !== undefined) return;
    const timeMs = proposer.nowMs();
    const all = namespace.documents.settings(prefix, 2 * absentNamesMax);
    const oldest = all.length < absentNamesMax ? [] : all.toSorted((a, b) => Number(b.value) - Number(a.value));
    for (const { key } of oldest.slice(absentNamesMax - 1)) {
      await proposer.propose({ kind: "set-setting", key, value: null, timeMs });
    }
    await proposer.propose({ kind: "set-setting", key: keyOf(path, mount), value: String(timeMs), timeMs });
  }

  /** `ROOT/org/name` or `ROOT/models--org--name`, on a mount of home. */
  #modelOf(path: Path, { options }: SyncedMount): Path | undefined {
    const { hubRoot } = this.#deps;
    if (options["site"] === undefined || !isWithin(path, hubRoot)) return undefined;
    const [first = "", second] = relativePath(path, hubRoot).split("/");
    if (repositoryOfDirectory(first)) return `${hubRoot}/${first}` as Path;
    return second === undefined ? undefined : (`${hubRoot}/${first}/${second.replace(/[@:].*$/s, "")}` as Path);
  }
}

function keyOf(model: Path, { id }: SyncedMount): string {
  return prefix + digestHex("sha256", `${id} ${model}`);
}
