/**
 * Finds a pin among all the files of a content, of which the namespace looks only at the first `namesMax`. One call
 * does a bounded amount of work, so a long search continues with the next.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { ContentName } from "../../namespace/content-names.ts";
import { namesMax } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";

const pinsMax = 100_000;
const searchesMax = 1000;
const namesPerCall = 2 * namesMax;

export class LaterPins {
  readonly #namespace: Pick<Namespace, "namesOf" | "currentAt">;
  /** Hints, which are checked before each use. */
  readonly #paths = new BoundedMap<FileVersionId, Path>({ entriesMax: pinsMax });
  readonly #searches = new BoundedMap<FileVersionId, Iterator<ContentName>>({ entriesMax: searchesMax });

  constructor(namespace: Pick<Namespace, "namesOf" | "currentAt">) {
    this.#namespace = namespace;
  }

  note(id: FileVersionId, path: Path): void {
    this.#paths.set(id, path);
    this.#searches.delete(id);
  }

  has(id: FileVersionId): boolean {
    const path = this.#paths.get(id);
    return path !== undefined && this.#namespace.currentAt(id, path)?.pinned === true;
  }

  /** Whether it has had a pin since a search last found none. */
  wasNoted(id: FileVersionId): boolean {
    return this.#paths.get(id) !== undefined;
  }

  /** `unknown`: there are more files to look at. */
  search(id: FileVersionId): "pin" | "unknown" | "none" {
    const names = this.#searches.get(id) ?? this.#namespace.namesOf(id);
    this.#searches.delete(id);
    for (let count = 0; count < namesPerCall; count++) {
      const next = names.next();
      // The files of revisions come last.
      if (next.done === true || typeof next.value.reference !== "number") {
        this.#paths.delete(id);
        return "none";
      }
      if (next.value.describe()?.pinned !== true) continue;
      this.note(id, next.value.path);
      if (this.has(id)) return "pin";
    }
    this.#searches.set(id, names);
    return "unknown";
  }
}
