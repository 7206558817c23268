/** Builds the components that read and change the replicated state. */

import { parseAddress } from "../../base/address.ts";
import { SecretKeys } from "../../io/crypto/seal.ts";
import { type MasterContext } from "../options.ts";
import { changeTimeOptions } from "./change-times.ts";
import { EventLog } from "./events.ts";
import { LeaderClock } from "./leader-clock.ts";
import { LinkNotes } from "./link-notes.ts";
import { MachineClocks } from "./machine-clocks.ts";
import { MountSecrets } from "./mount-secrets.ts";
import { NewestNotices } from "./notices.ts";
import { Proposer } from "./proposer.ts";
import { ReadLeases } from "./read-leases.ts";
import { SharingRule } from "./sharing-rule.ts";
import { StoreLinks } from "./store-links.ts";
import { StoredJobs } from "./stored-jobs.ts";
import { Terms } from "./term.ts";
import { TimeSlices } from "./time-slices.ts";
import { UnderStores } from "./under-stores.ts";

export type StateParts = ReturnType<typeof makeState>;

/** What every folder's components are built from. Components replace the settings of the same name. */
export type BaseParts = Omit<MasterContext, "secrets" | "quotas"> & StateParts;

export function makeState(context: MasterContext) {
  const { id, namespace, journal, openUnderStore, clock, logger, limits, lifecycle } = context;
  const terms = new Terms({ clock, logger });
  const secretKeys = context.secrets ?? new SecretKeys();
  const secrets = new MountSecrets(secretKeys);
  const events = new EventLog({ namespace, onApplied: () => terms.current.notify(), limits: limits.events });
  const hostOf = (address: string): string => parseAddress(address).host;
  const clocks = new MachineClocks({
    clock,
    host: () => hostOf(lifecycle.addresses().rpc),
    masters: () =>
      (journal.cluster?.members() ?? []).flatMap(({ id: other, rpc, clockEpochMs: epochMs, reachable }) =>
        other === id || rpc === undefined || epochMs === undefined || !reachable
          ? []
          : [{ host: hostOf(rpc), epochMs }],
      ),
    clusterMs: () => leaderClock.nowMs(),
  });
  const leaderClock: LeaderClock = new LeaderClock({ clock, clocks });
  let holderCount = 0;
  const readLeases = new ReadLeases({
    terms,
    namespace,
    save: (key, value) => proposer.propose({ kind: "set-setting", key, value, timeMs: proposer.nowMs() }),
    newId: () => `${id}-${clock.wallMs().toString(36)}-${++holderCount}`,
    clock,
  });
  const proposer: Proposer = new Proposer({ journal, clock: leaderClock, leases: readLeases });
  const slices = new TimeSlices({ clock });
  const stores = new UnderStores({
    open: openUnderStore,
    secrets,
    allowsLink: (mountId, link): Promise<boolean> => storeLinks.follow(mountId, link),
    defaultsOf: (mount) => changeTimeOptions(namespace, mount),
    clock,
    logger,
  });
  const sharing = new SharingRule({ namespace, clock, hub: context.hub, hubRoot: context.hubRoot });
  const linkNotes = new LinkNotes({ namespace, proposer, logger });
  const storeLinks: StoreLinks = new StoreLinks({ namespace, stores, sharing, notes: linkNotes });
  const notices = new NewestNotices({ logger });
  const documents = () => namespace.documents;
  return {
    terms,
    documents,
    changedSettings: events.settings,
    secretKeys,
    secrets,
    events,
    clocks,
    leaderClock,
    proposer,
    readLeases,
    slices,
    storedJobs: new StoredJobs({ namespace, slices }),
    stores,
    notices,
    sharing,
    storeLinks,
    linkNotes,
  };
}
