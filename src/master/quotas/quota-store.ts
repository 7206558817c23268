/** The teams' quotas: those of the leader's settings, and those that a command has stored in the journal. */

import { checkTeam, everyTeam, type QuotaStatus, quotaBytes } from "../../base/auth/quotas.ts";
import type { DeclaredSource } from "../../base/declared-state.ts";
import { HeadpondError } from "../../base/errors.ts";
import { DeclaredSection } from "../policies/declared-section.ts";
import { type FollowedDocumentsParts, StoredDocuments } from "../policies/stored-documents.ts";

const quotasMax = 50_000;

type Quota = Pick<QuotaStatus, "limit" | "source">;

export class QuotaStore {
  readonly #stored: StoredDocuments<{ readonly team: string; readonly limit: string }>;
  readonly #configured: ReadonlyMap<string, string>;
  readonly #declared: DeclaredSection;
  readonly #recount: () => void;
  #storedCount = 0;

  constructor(parts: FollowedDocumentsParts, configured: Readonly<Record<string, string>>, declared?: DeclaredSource) {
    this.#declared = new DeclaredSection("quota", parts, declared);
    this.#stored = new StoredDocuments(parts, "quota/", quotasMax);
    this.#recount = this.#stored.follow(parts.changedSettings, (before, after) => {
      this.#storedCount += Number(after !== undefined) - Number(before !== undefined);
    });
    this.#configured = new Map(Object.entries(configured));
  }

  /** The teams with a quota of their own, and `everyTeam` if there is a default. */
  teams(): string[] {
    return [
      ...this.#configured.keys(),
      ...Object.keys(this.#declared.entries()),
      ...this.#stored.all().map(({ team }) => team),
    ];
  }

  /** A team that has a quota from two sources counts twice. */
  get count(): number {
    this.#recount();
    return this.#storedCount + this.#configured.size + Object.keys(this.#declared.entries()).length;
  }

  get hasLimits(): boolean {
    return this.count > 0;
  }

  of(team: string): Quota {
    return this.#own(team) ?? { limit: this.#own(everyTeam)?.limit ?? "unlimited", source: "default" };
  }

  isLimited(team: string): boolean {
    return quotaBytes(this.of(team).limit, 0) !== undefined;
  }

  /** Removes the quota if `limit` is undefined. Idempotent. Throws `invalid`. */
  async set(team: string, limit: string | undefined): Promise<void> {
    checkTeam(team);
    if (limit !== undefined) quotaBytes(limit, 0);
    if (this.#own(team)?.source === "settings") {
      const source = "the setting access.quotas or declared.file (`quotas` in the Helm chart)";
      throw new HeadpondError("invalid", `the quota of ${team} comes from ${source}: change it there`);
    }
    await this.#stored.change(team, (now) => {
      if (limit === undefined) return undefined;
      return now?.limit === limit ? now : { team, limit };
    });
  }

  #own(team: string): Quota | undefined {
    const declared = this.#declared.entries();
    const configured = Object.hasOwn(declared, team) ? declared[team] : this.#configured.get(team);
    if (configured !== undefined) return { limit: configured, source: "settings" };
    const stored = this.#stored.get(team);
    return stored && { limit: stored.limit, source: "command" };
  }
}
