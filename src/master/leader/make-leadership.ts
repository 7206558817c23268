/** Builds the leader's view of the namespace and its under stores: metadata sync, intents and leadership checks. */

import { hubRootDefault } from "../../base/models/model-roots.ts";
import { type MasterContext } from "../options.ts";
import { type StateParts } from "../state/make-state.ts";
import { AbsentNames } from "../sync/absent-names.ts";
import { NamespaceSyncView } from "../sync/view.ts";
import { WorkerStorageSync } from "../sync/worker-storage-sync.ts";
import { Intents } from "./intents.ts";
import { Leadership } from "./leadership.ts";

export type LeaderParts = ReturnType<typeof makeLeadership>;

export function makeLeadership(context: MasterContext, { proposer, stores, slices }: StateParts) {
  const { id, namespace, journal, alarm, clock, logger, limits, lifecycle } = context;
  const sync = new WorkerStorageSync({
    view: new NamespaceSyncView(namespace),
    wasKnown: (mountId, relative) => namespace.wasKnown(mountId, relative),
    proposer,
    storeOf: (mount) => stores.of(mount),
    absentNames: new AbsentNames({ namespace, proposer, hubRoot: context.hubRoot ?? hubRootDefault }),
    slices,
    clock,
    logger,
    limits: limits.sync,
  });
  const intents = new Intents({ namespace, journal, stores, sync, proposer, clock, logger, limits: limits.intents });
  const leadership = new Leadership({
    id,
    namespace,
    journal,
    proposer,
    sync,
    intents,
    clock,
    takesOver: () => !lifecycle.isLeading(),
    alarm: alarm ?? (() => undefined),
  });
  return { sync, intents, leadership };
}
