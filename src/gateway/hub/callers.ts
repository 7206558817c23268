/**
 * Checks whether the Hub lets a caller access files that come from it, through a mount of the whole Hub or of one
 * repository. The masters query the Hub and cache the result; the cache here saves an RPC per request.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isOutage } from "../../base/errors.ts";
import type { MountInfo } from "../../base/file.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { asHubAnswers } from "./error.ts";

/** The caller's Hub token, and whether it wants to list names or read bytes. */
export type HubCaller = { readonly token: string | undefined; readonly to: "names" | "bytes" };
/** Repository metadata from the Hub: `license`, `gated`. */
export type HubNotes = Readonly<Record<string, string>>;

type Verdict = { readonly notes: HubNotes; readonly untilMs: number };

const verdictMs = 15_000;
const verdictsMax = 10_000;

export class HubCallers {
  readonly #client: HeadpondClient;
  readonly #clock: Clock;
  readonly #timeoutMs: number;
  /** Keyed by directory for public repositories, otherwise by access type, token hash and directory. */
  readonly #verdicts = new BoundedMap<string, Verdict>({ entriesMax: verdictsMax });

  constructor(parts: { readonly client: HeadpondClient; readonly clock: Clock; readonly timeoutMs: number }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#timeoutMs = parts.timeoutMs;
  }

  /** Returns the Hub mount that contains `path`, if any. */
  async mountOf(path: Path): Promise<MountInfo | undefined> {
    const mounts = await this.#client.mounts({ timeoutMs: this.#timeoutMs });
    const holding = mounts.filter((mount) => isWithin(path, mount.path));
    const innermost = holding.toSorted((a, b) => b.path.length - a.path.length)[0];
    return innermost !== undefined && isHubMount(innermost) ? innermost : undefined;
  }

  /** Drops the caller's cached verdict, so that the next check presents its token to the leader again. */
  forget(directory: Path, caller: HubCaller): void {
    this.#verdicts.delete(keyOf(directory, caller));
  }

  /**
   * Throws the error that the Hub would return to this caller. `name` is the repository name in the request. While no
   * master is reachable, repositories known to be public stay accessible and all others fail.
   */
  async authorize(directory: Path, name: string, { token, to }: HubCaller): Promise<HubNotes> {
    const own = keyOf(directory, { token, to });
    const nowMs = this.#clock.monotonicMs();
    const open = this.#verdicts.get(directory);
    const known = open ?? this.#verdicts.get(own);
    if (known !== undefined && known.untilMs > nowMs) return known.notes;
    const options = { to, timeoutMs: this.#timeoutMs, ...(token === undefined ? {} : { token }) };
    let notes: HubNotes;
    try {
      notes = await this.#client.authorize(directory, options);
    } catch (error) {
      if (open !== undefined && isOutage(error)) return open.notes;
      this.#verdicts.delete(directory);
      throw asHubAnswers(error, name);
    }
    const key = isPublic(notes) ? directory : own;
    for (const former of [directory, own]) this.#verdicts.delete(former);
    this.#verdicts.set(key, { notes, untilMs: nowMs + verdictMs });
    return notes;
  }
}

function keyOf(directory: Path, { token, to }: HubCaller): string {
  return `${to} ${token === undefined ? "" : digestHex("sha256", token)} ${directory}`;
}

function isPublic({ gated, private: isPrivate }: HubNotes): boolean {
  return gated === undefined && isPrivate === undefined;
}
