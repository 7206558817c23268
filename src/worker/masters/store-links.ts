/**
 * Makes a worker's `file://` stores ask the leader before they follow a symbolic link, because only masters know the
 * grants, and a link can change after a master has seen it. Keys without links need no request.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { MountId } from "../../base/ids.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import type { FollowedLink } from "../../base/symlinks.ts";
import type { Clock } from "../../io/clock.ts";
import type { OpenUnderStore } from "../origin/under-stores.ts";
import type { MasterLinks } from "./master-links.ts";

type Dependencies = {
  readonly openUnderStore: OpenUnderStore;
  readonly links: Pick<MasterLinks, "mayFollowLink">;
  readonly access: { readonly isOn: boolean };
  readonly clock: Clock;
};

/** A permission to read holds for this long, and for longer while no leader answers. */
const allowedForMs = 60_000;
const rememberedMax = 50_000;

export function withCheckedLinks({ openUnderStore, links, access, clock }: Dependencies): OpenUnderStore {
  const allowedUntilMs = new BoundedMap<string, number>({ entriesMax: rememberedMax });
  const requests = new SingleFlight<string, boolean>();
  const allows = async (mountId: MountId, link: FollowedLink): Promise<boolean> => {
    if (!access.isOn) return true;
    const ask = () => links.mayFollowLink(mountId, link);
    if (link.use === "write") return ask();
    const name = `${mountId}\0${link.key}\0${link.target}`;
    const untilMs = allowedUntilMs.get(name);
    if (untilMs !== undefined && untilMs > clock.monotonicMs()) return true;
    const isAllowed = await requests.run(name, ask).catch((error: unknown) => {
      if (untilMs === undefined) throw error;
      return true;
    });
    if (isAllowed) allowedUntilMs.set(name, clock.monotonicMs() + allowedForMs);
    else allowedUntilMs.delete(name);
    return isAllowed;
  };
  return async (mount) => {
    const store = await openUnderStore(mount);
    store.restrictLinks?.((link) => allows(mount.id, link));
    return store;
  };
}
