/**
 * What the Hub lets a caller have of files that come from it, in the layout of its clients' cache or as the mount of one repository. The
 * masters ask the Hub and remember; what is remembered here saves them a question for each request.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { MountInfo } from "../../base/file.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { asHubAnswers } from "./error.ts";

/** Who asks, and whether for names or for bytes. */
export type HubCaller = { readonly token: string | undefined; readonly to: "names" | "bytes" };
/** What the Hub says of a repository: `license`, `gated`. */
export type HubNotes = Readonly<Record<string, string>>;

type Verdict = { readonly notes: HubNotes; readonly untilMs: number };

const verdictMs = 15_000;
const verdictsMax = 10_000;

export class HubCallers {
  readonly #client: HeadpondClient;
  readonly #clock: Clock;
  readonly #timeoutMs: number;
  /** Of what is public by directory, else by what is asked for, a digest of the token, and directory: oldest first. */
  readonly #verdicts = new Map<string, Verdict>();

  constructor(parts: { readonly client: HeadpondClient; readonly clock: Clock; readonly timeoutMs: number }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#timeoutMs = parts.timeoutMs;
  }

  /** The mount that shows the Hub at a path; undefined: what is there comes from elsewhere. */
  async mountOf(path: Path): Promise<MountInfo | undefined> {
    const mounts = await this.#client.mounts({ timeoutMs: this.#timeoutMs });
    const holding = mounts.filter((mount) => isWithin(path, mount.path));
    const innermost = holding.toSorted((a, b) => b.path.length - a.path.length)[0];
    return innermost?.uri.startsWith("hf://") === true ? innermost : undefined;
  }

  /**
   * Throws as the Hub would answer this caller; `name`: what he calls the repository. While no master can be reached, what was public stays so;
   * nobody gets anything else without a word of the Hub.
   */
  async authorize(directory: Path, name: string, { token, to }: HubCaller): Promise<HubNotes> {
    const own = `${to} ${token === undefined ? "" : digestHex("sha256", token)} ${directory}`;
    const nowMs = this.#clock.monotonicMs();
    const open = this.#verdicts.get(directory);
    const known = open ?? this.#verdicts.get(own);
    if (known !== undefined && known.untilMs > nowMs) return known.notes;
    const options = { to, timeoutMs: this.#timeoutMs, ...(token === undefined ? {} : { token }) };
    let notes: HubNotes;
    try {
      notes = await this.#client.authorize(directory, options);
    } catch (error) {
      if (open !== undefined && isHeadpondError(error, "unavailable", "not-leader", "timeout")) return open.notes;
      this.#verdicts.delete(directory);
      throw asHubAnswers(error, name);
    }
    const key = isPublic(notes) ? directory : own;
    for (const former of [directory, own]) this.#verdicts.delete(former);
    const oldest = this.#verdicts.keys().next().value;
    if (this.#verdicts.size >= verdictsMax && oldest !== undefined) this.#verdicts.delete(oldest);
    this.#verdicts.set(key, { notes, untilMs: nowMs + verdictMs });
    return notes;
  }
}

function isPublic({ gated, private: isPrivate }: HubNotes): boolean {
  return gated === undefined && isPrivate === undefined;
}
