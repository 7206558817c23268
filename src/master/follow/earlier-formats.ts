/** Reduces an entry of home's state to the format that a site has asked for (docs/formats/site-state.md). */

import { defined } from "../../base/defined.ts";
import type { HomeEntry } from "../../base/models/home-state.ts";

type Entry = Omit<HomeEntry, "tag">;

/**
 * An older site would store the entry's tag without the fields that it does not know. The order of the fields is a part
 * of that tag, so a change to it makes every site fetch its whole state again.
 */
export function inFormat(entry: Entry, format: number): Entry {
  const { team: _team, ...withoutTeam } = entry;
  if (entry.model === undefined) return format >= 2 ? entry : withoutTeam;
  const { epoch, paused, keepsCommits, hasTags, good, verdictTeams, ...rest } = entry.model;
  const model = {
    ...rest,
    ...(format >= 2 && defined({ epoch })),
    ...(format >= 3 && defined({ paused })),
    ...(format >= 4 && defined({ keepsCommits, hasTags })),
    ...(format >= 6
      ? defined({ good })
      : { versions: rest.versions.flatMap(({ contents: _, isOverwritten, ...each }) => (isOverwritten ? [] : each)) }),
    ...(format >= 7 && defined({ verdictTeams })),
  };
  return { ...entry, model };
}
