/** Records which team has set an alias by hand, and finds the versions that only such aliases protect. */

import type { SizedFile } from "../../base/auth/quotas.ts";
import { ignoring } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { type Alias, splitAlias } from "../../base/models/aliases.ts";
import type { Path } from "../../base/path.ts";
import { aliasesMax } from "../policies/name-store.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Decision } from "../rollout/decisions.ts";
import { wantedFiles } from "../rollout/versions.ts";
import type { Claim } from "../state/team-space.ts";

type TeamAlias = { readonly path: Path; readonly team: string };

export type AliasClaims = {
  /** Oldest first. `version` is the directory that the alias leads to. */
  readonly claims: readonly (Claim & {
    readonly version: Path;
    readonly files: readonly SizedFile[];
    readonly isFirm: boolean;
    readonly setMs: number;
  })[];
  /** The contents that policies and other aliases retain. */
  readonly otherwiseHeld: Pick<ReadonlySet<FileVersionId>, "has">;
};

export class TeamAliases {
  readonly #stored: StoredDocuments<TeamAlias>;
  readonly #aliases: (near: Path) => readonly Alias[];

  constructor(parts: StoredDocumentsParts, aliases: (near: Path) => readonly Alias[]) {
    this.#stored = new StoredDocuments(parts, "team-alias/", aliasesMax);
    this.#aliases = aliases;
  }

  find(path: Path): Alias | undefined {
    return this.#aliases(splitAlias(path).series).find((alias) => alias.path === path);
  }

  /** Call after an alias was set. Without a team, also after it was removed. */
  async record(path: Path, team: string | undefined): Promise<void> {
    await this.#stored
      .change(path, (now) => (team === undefined ? undefined : now?.team === team ? now : { path, team }))
      .catch(ignoring("overloaded"));
  }

  /** From the decisions about one model. */
  claimsIn(series: Path, decisions: readonly Decision[]): AliasClaims {
    const claims: AliasClaims["claims"][number][] = [];
    const otherwiseHeld = new Set<FileVersionId>();
    const byVersion = new Map<Path, Alias[]>();
    for (const alias of this.#aliases(series))
      for (const { path } of [alias.target, alias.next ?? []].flat()) appendTo(byVersion, path, alias);
    for (const { held, governing, newest, versions } of decisions) {
      const { alias: driven, keep = 1 } = governing?.rule.policy ?? {};
      const ready = governing === undefined ? [] : versions.filter(({ readyMs }) => readyMs !== undefined);
      const ofPolicy = new Set([newest, ...ready.slice(-keep)]);
      const teamOf = ({ path }: Alias): string | undefined =>
        path === `${series}@${driven}` ? undefined : this.#stored.get(path)?.team;
      for (const version of held) {
        const aliases = version.isAliased ? (byVersion.get(version.path) ?? []) : [];
        // The caches may have the only copy of an overwritten version.
        const isFirm =
          ofPolicy.has(version) || !version.isCurrent || aliases.some((alias) => teamOf(alias) === undefined);
        const files = wantedFiles(version);
        if (isFirm || aliases.length === 0) for (const { id } of files) otherwiseHeld.add(id);
        for (const alias of aliases) {
          const [team, setMs] = [teamOf(alias), alias.history.at(-1)?.timeMs ?? 0];
          const claim = { kind: "alias", path: alias.path, version: version.path, filesOn: () => files } as const;
          if (team !== undefined) claims.push({ ...claim, team, files, isFirm, setMs });
        }
      }
    }
    return { claims, otherwiseHeld };
  }
}
