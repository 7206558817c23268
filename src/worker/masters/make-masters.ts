/** Builds the links to the masters, and the state that they push. */

import { HeadpondError } from "../../base/errors.ts";
import { KnownPrices } from "../egress/known-prices.ts";
import type { OpenedWorker, WorkerContext } from "../options.ts";
import { ClusterBinding } from "./cluster-binding.ts";
import { Descriptors } from "./descriptors.ts";
import { MasterLinks } from "./master-links.ts";

export function makeMasters(opened: OpenedWorker, admission: WorkerContext["admission"]) {
  const { masters, connectMaster: connect, cache, clock, random, logger, limits } = opened;
  const prices = new KnownPrices();
  const links = new MasterLinks({
    masters,
    connect,
    clock,
    random,
    logger,
    limits: limits.masterLink,
    onAccess: (update) => admission.learn(update),
    onRevoked: (added) => opened.tls?.revoked.add(added),
    onFailure: (master, isRefusal) => opened.access.noteFailure(master, isRefusal),
    onPrices: (table) => prices.learn(table),
    onAliases: (news) => opened.files?.noteAliases(news),
  });
  const descriptors = new Descriptors({
    cache,
    describe: async (file, path) => {
      const [own] = await links.sources(file, path);
      if (own !== undefined) return own;
      throw new HeadpondError("version-mismatch", `${path} was replaced or removed: open it again`, {
        details: { gone: true },
      });
    },
  });
  const binding = new ClusterBinding({
    cache,
    descriptors,
    onRestored: (error) => opened.onRestored?.(error),
  });
  return { prices, links, descriptors, binding };
}
