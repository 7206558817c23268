/**
 * Chooses a new journal's type and cluster id from the configuration. Workers identify their cached blocks by the
 * cluster id, so it must never be reused: it is random, or chosen by the operator.
 */

import { randomUUID } from "node:crypto";
import { formatAddress } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { HeadpondError } from "../base/errors.ts";
import type { ClusterId, MasterId } from "../base/ids.ts";
import { parseClusterId } from "../base/ids.ts";
import { backticked } from "../base/shell.ts";
import type { NewJournal } from "./master-directory.ts";

/** For `headpond format`, with its `--cluster-id`. Throws `invalid` if several initial members have no common id. */
export function journalToFormat(config: Config, clusterId: string | undefined): NewJournal {
  const id = clusterId ?? config["cluster.id"];
  const given = id === undefined ? undefined : parseClusterId(id);
  if (config["journal.type"] !== "raft") return { type: "local", clusterId: given ?? newClusterId() };
  const founders = foundersOf(config);
  if (given === undefined && Object.keys(founders).length > 1) {
    throw new HeadpondError(
      "invalid",
      `the initial members ${Object.keys(founders).join(", ")} need one cluster id: run ${backticked`headpond format --cluster-id ${newClusterId()}`} ` +
        "with this id for each of them, or set cluster.id",
    );
  }
  return { type: "raft", id: config["master.id"] as MasterId, founders, clusterId: given ?? newClusterId() };
}

/**
 * For the first start on an empty directory, which bootstraps only if that is safe. With `cluster.id` the cluster may
 * have existed before, and masters with wiped disks would recreate it empty under an id that workers already trust.
 */
export function journalOfFirstStart(config: Config): NewJournal {
  const expected = config["cluster.id"];
  if (expected !== undefined) {
    throw new HeadpondError(
      "not-found",
      `${config["master.dir"]} is empty, and a start does not bootstrap cluster ${expected} (cluster.id), which may have existed before. ` +
        "If it is new: run `headpond format` once on each initial member. If this disk was lost: start with a new master.id and " +
        "--join HOST:PORT --replace ID. If all were lost: `headpond journal restore` from a backup, or format with a new cluster.id",
    );
  }
  if (config["journal.type"] !== "raft") return journalToFormat(config, undefined);
  const founders = foundersOf(config);
  if (Object.keys(founders).length === 1) return journalToFormat(config, undefined);
  throw new HeadpondError(
    "not-found",
    `${config["master.dir"]} is empty. To bootstrap a cluster run ${backticked`headpond format --cluster-id ${newClusterId()}`} with this id for each of ` +
      `${Object.keys(founders).join(", ")}; to join one that exists start with --join HOST:PORT of a master`,
  );
}

/** Returns the initial members. Throws `invalid` unless this master is one of them. */
function foundersOf(config: Config): Readonly<Record<string, string>> {
  const members = config["journal.raft.members"];
  const id = config["master.id"];
  if (Object.keys(members).length === 0) {
    throw new HeadpondError(
      "invalid",
      "journal.raft.members is empty: list the initial members and their journal addresses, e.g. { m1: h1:7072 }; " +
        "a master for a cluster that exists starts with --join HOST:PORT of a master",
    );
  }
  if (members[id] === undefined) {
    const known = Object.keys(members).join(", ");
    throw new HeadpondError(
      "invalid",
      `${id} (master.id) is not in journal.raft.members (${known}): a master for a cluster that exists starts with --join`,
    );
  }
  return Object.fromEntries(Object.entries(members).map(([name, address]) => [name, formatAddress(address)]));
}

function newClusterId(): ClusterId {
  return randomUUID() as string as ClusterId;
}
