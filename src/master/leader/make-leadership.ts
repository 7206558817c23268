/** Builds the leader's view of the namespace and its under stores: metadata sync, intents and leadership checks. */

import { hubRootDefault } from "../../base/models/model-roots.ts";
import type { Command, CommandResults } from "../../namespace/command.ts";
import { type BaseParts } from "../state/make-state.ts";
import { AbsentNames } from "../sync/absent-names.ts";
import { proposeRows } from "../sync/listed-merges.ts";
import { RemovalCheck, type RemovalCheckDependencies } from "../sync/removal-check.ts";
import { type ServedVersions, sparingServed } from "../sync/served-versions.ts";
import { NamespaceSyncView } from "../sync/view.ts";
import { WorkerStorageSync } from "../sync/worker-storage-sync.ts";
import { Intents } from "./intents.ts";
import { Leadership } from "./leadership.ts";

export type LeaderParts = ReturnType<typeof makeLeadership>;

export function makeLeadership(
  parts: BaseParts &
    Pick<ServedVersions, "servedNear"> &
    Pick<RemovalCheckDependencies, "isCached" | "cachedAtSites" | "isHomeRestored">,
) {
  const { id, namespace, journal, alarm, terms, proposer, stores, slices, clock, logger, limits } = parts;
  const removals: RemovalCheck = new RemovalCheck({
    ...parts,
    measure: (...request) => sync.requests.measure(...request),
  });
  const sync: WorkerStorageSync = new WorkerStorageSync({
    terms,
    view: new NamespaceSyncView(namespace),
    wasKnown: (mountId, relative) => namespace.wasKnown(mountId, relative),
    proposer: {
      propose: <C extends Command>(given: C) => {
        const command: Command = sparingServed(given, parts);
        if (command.kind === "sync-end" && command.goneNames.length > 0)
          return removals.checked(command).then((checked) => proposer.propose(checked)) as Promise<
            CommandResults[C["kind"]]
          >;
        const done = command.kind === "sync-rows" ? proposeRows(command, parts) : proposer.propose(command);
        return done as Promise<CommandResults[C["kind"]]>;
      },
      nowMs: () => proposer.nowMs(),
      ageMs: (stampMs) => proposer.ageMs(stampMs),
    },
    storeOf: (mount) => stores.of(mount),
    silence: stores.silence,
    absentNames: new AbsentNames({ namespace, proposer, hubRoot: parts.hubRoot ?? hubRootDefault }),
    slices,
    clock,
    logger,
    limits: limits.sync,
  });
  const intents = new Intents({ ...parts, sync, limits: limits.intents });
  const leadership = new Leadership({
    id,
    namespace,
    journal,
    proposer,
    sync,
    intents,
    clock,
    terms,
    alarm: alarm ?? (() => undefined),
  });
  return { sync, intents, leadership, removals };
}
