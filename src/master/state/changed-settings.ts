/** Reports the settings that applied commands have changed, on every master, so that indexes follow them key by key. */

import { appendTo } from "../../base/maps.ts";

/** Undefined: the state was replaced. A listener runs while a command is applied, so it must only take a note. */
type Listener = (key: string | undefined) => void;

export class ChangedSettings {
  readonly #listeners = new Map<string, Listener[]>();

  /** `prefix` is a key's first part, with its slash. */
  listen(prefix: string, listener: Listener): void {
    appendTo(this.#listeners, prefix, listener);
  }

  applied(key: string): void {
    for (const listener of this.#listeners.get(key.slice(0, key.indexOf("/") + 1)) ?? []) listener(key);
  }

  reset(): void {
    for (const listener of [...this.#listeners.values()].flat()) listener(undefined);
  }
}
