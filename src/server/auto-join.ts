/**
 * `headpond master --auto-join`: one command line for every start of a Raft master, as a StatefulSet needs. `master.id`
 * names one of the configured masters in `journal.raft.members`, and the directory decides the rest:
 *
 * - A member's directory starts under the id that it stores, without waiting for other masters.
 * - An empty one joins under a new id if the cluster has a leader, and replaces the previous member of that name. This
 *   is an ordinary membership change, so it needs a majority and never reuses the votes of a lost disk.
 * - Empty directories bootstrap a cluster only if every other configured master reports that it has not started either.
 *   Silence is never enough. The cluster id is random, so workers cannot mistake the new cluster for one whose disks
 *   were all lost. With a bootstrap record (bootstrap-record.ts), such masters wait for the operator instead.
 * - After a restore request, one master restores instead of bootstrapping (restore-request.ts), and the others join it.
 *
 * With the ZooKeeper journal, the store decides instead (shared-store-start.ts), and a master needs no lasting disk.
 */

import { randomBytes, randomUUID } from "node:crypto";
import type { MasterStatus } from "../base/cluster.ts";
import type { Config } from "../base/config.ts";
import { withSettings } from "../base/config-loader.ts";
import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import { type ClusterId, type MasterId, parseClusterId } from "../base/ids.ts";
import { untilAborted } from "../base/until-aborted.ts";
import { connect } from "../client/connect.ts";
import { SecretKeys } from "../io/crypto/seal.ts";
import { type RaftIdentityFile, readIdentity } from "../journal/raft/identity.ts";
import type { MemberList } from "../rpc/master/administration.ts";
import { answerProbes, probe, type WaitingMaster } from "./bootstrap-probe.ts";
import { type BootstrapRecord, bootstrapRecordOf } from "./bootstrap-record.ts";
import { requireMasterCanServe } from "./closed-start.ts";
import { Joining, journalAddress } from "./joining.ts";
import {
  clusterIn,
  formatLocked,
  isEmpty,
  journalDirectory,
  lockMaster,
  type NewJournal,
  secretsFile,
} from "./master-directory.ts";
import { journalToFormat } from "./new-journal.ts";
import { type RestoreRequest, readRestoreRequest, restoreMaster, setAside } from "./restore-request.ts";
import type { Runtime, Served } from "./serve.ts";
import { serveMaster } from "./serve-master.ts";
import { prepareSharedStore } from "./shared-store-start.ts";

const retryMs = 500;
const recordEveryMs = 2000;
const membersTimeoutMs = 3000;
/** An unchanged reason for waiting is logged again after this time. */
const remindMs = 60_000;
const suffixBytes = 3;
/** Leaves space for the suffix in a master id. */
const configuredIdLengthMax = 56;

/**
 * `seeds` are the RPC addresses of all configured masters. Waits, until `signal` aborts, while the master cannot start
 * safely.
 */
export async function serveAutoJoining(
  config: Config,
  runtime: Runtime,
  { seeds, restoreFile }: { readonly seeds: readonly string[]; readonly restoreFile?: string | undefined },
  signal: AbortSignal,
): Promise<Served> {
  await requireMasterCanServe(config, runtime, seeds);
  const master = new ConfiguredMaster(
    config,
    runtime,
    seeds,
    restoreFile === undefined ? undefined : readRestoreRequest(restoreFile),
  );
  const isShared = config["journal.type"] === "zookeeper";
  if (isShared) await master.waitForStore(signal);
  const identity = isShared ? undefined : await master.prepare(signal);
  const id = isShared ? config["master.id"] : identity?.id;
  const served = await serveMaster(id === undefined ? config : master.configOf(id), runtime);
  if (id === undefined) return served;
  // In the background, because the others may need this master's vote to elect a leader.
  const closing = new AbortController();
  const background = Promise.allSettled([
    isShared || identity?.founders !== undefined ? Promise.resolve() : master.becomeVoter(id, closing.signal),
    master.keepRecord(closing.signal),
  ]);
  const close = async (): Promise<void> => {
    closing.abort(new HeadpondError("cancelled", "this master is closing"));
    await background;
    await served.close();
  };
  return { ...served, close };
}

class ConfiguredMaster {
  readonly #config: Config;
  readonly #runtime: Runtime;
  readonly #seeds: readonly string[];
  readonly #name: string;
  readonly #directory: string;
  readonly #restore: RestoreRequest | undefined;
  readonly #record: BootstrapRecord | undefined;
  /** Why this master last had to wait. */
  #reason: string | undefined;

  constructor(config: Config, runtime: Runtime, seeds: readonly string[], restore: RestoreRequest | undefined) {
    this.#restore = restore;
    this.#record = bootstrapRecordOf(config, runtime, restore);
    this.#config = config;
    this.#runtime = runtime;
    this.#seeds = seeds;
    this.#name = config["master.id"];
    this.#directory = config["master.dir"];
    const isMember = config["journal.type"] === "raft" && config["journal.raft.members"][this.#name] !== undefined;
    if (!isMember && config["journal.type"] !== "zookeeper") {
      throw new HeadpondError(
        "invalid",
        `--auto-join needs journal.type raft, and ${this.#name} (master.id) in journal.raft.members; or journal.type zookeeper`,
      );
    }
  }

  configOf(id: string): Config {
    const advertise = this.#config["master.advertise"] ?? this.#config["journal.raft.members"][this.#name]?.host;
    return withSettings(this.#config, { "master.id": id, "master.advertise": advertise });
  }

  /** Resolves when the directory may be started. Undefined if it has no Raft journal, which the start then reports. */
  async prepare(signal: AbortSignal): Promise<RaftIdentityFile | undefined> {
    const { privateDisk: disk } = this.#runtime;
    const identity = (): Promise<RaftIdentityFile | undefined> => readIdentity(disk, journalDirectory(this.#directory));
    if (this.#restore !== undefined && (await setAside(this.#directory, this.#restore, this.#runtime))) {
      this.#runtime.logger.warn("set the directory aside for a restore", { restore: this.#restore.id });
    }
    const lock = await lockMaster(disk, this.#directory);
    try {
      if (await isEmpty(disk, this.#directory)) await this.#wait(undefined, signal);
      else {
        const { founders, met } = (await identity()) ?? {};
        const isBootstrapping = (founders?.voters.length ?? 0) > 1 && met === undefined;
        if (isBootstrapping) await this.#wait(await clusterIn(disk, this.#directory), signal);
      }
      return await identity();
    } finally {
      await lock.release();
    }
  }

  /** Resolves when the store of the ZooKeeper journal has a cluster. Meanwhile, `doctor` can ask why not. */
  async waitForStore(signal: AbortSignal): Promise<void> {
    const parts = {
      config: this.#config,
      runtime: this.#runtime,
      record: this.#record,
      restore: this.#restore,
      signal,
    };
    const state = () => ({ clusterId: undefined, reason: this.#reason });
    const listener = await answerProbes(this.#runtime, this.#config, state);
    try {
      await this.#retry("this master is waiting to start", signal, () => prepareSharedStore(parts));
    } finally {
      await listener.close();
    }
  }

  /** Completes a join, also one that an earlier process began. Rejects only when `signal` aborts. */
  becomeVoter(id: string, signal: AbortSignal): Promise<void> {
    return this.#retry("this master is not a voter yet", signal, async () => {
      const cluster = await this.#members(signal);
      if (cluster === undefined || !hasLeader(cluster)) return "the cluster has no leader";
      if (cluster.members.some((member) => member.id === id && member.voter)) return undefined;
      if (cluster.removed?.includes(id) === true) return undefined;
      const joining = this.#joining(id, cluster, signal);
      await joining.check(await clusterIn(this.#runtime.privateDisk, this.#directory));
      await joining.join();
      return undefined;
    });
  }

  /** Keeps the bootstrap record current, because an invitation or id can change at any time. Rejects when `signal` aborts. */
  async keepRecord(signal: AbortSignal): Promise<void> {
    const record = this.#record;
    if (record === undefined) return;
    const workingCluster = async (): Promise<string | undefined> => {
      const cluster = await this.#members(signal);
      return cluster !== undefined && hasLeader(cluster) ? cluster.clusterId : undefined;
    };
    const update = () => untilAborted(record.update(workingCluster), signal).then(() => undefined);
    for (;;) {
      await this.#retry("the bootstrap record is not up to date yet", signal, update);
      await this.#runtime.clock.sleep(recordEveryMs, signal);
    }
  }

  /** Answers the other masters' probes until this master has joined, or all initial members are formatted. */
  async #wait(formattedFor: ClusterId | undefined, signal: AbortSignal): Promise<void> {
    let clusterId = formattedFor;
    const listener = await answerProbes(this.#runtime, this.#config, () => ({
      clusterId,
      reason: this.#reason,
    }));
    const peers = Object.entries(this.#config["journal.raft.members"]).filter(([name]) => name !== this.#name);
    const step = async (): Promise<string | undefined> => {
      const others = await Promise.all(peers.map(([, address]) => probe(this.#runtime, address)));
      const silent = peers.flatMap(([name], i) => (others[i] === undefined ? [name] : []));
      if (silent.length > 0) {
        const cluster = await this.#members(signal);
        if (cluster === undefined) return `no master is running, and ${silent.join(", ")} did not respond`;
        // An initial member that is running has seen all configured masters formatted.
        return clusterId === undefined ? this.#formatToJoin(cluster, signal) : undefined;
      }
      const waiting = others.filter((other) => other !== undefined);
      const hasBegun = [{ clusterId }, ...waiting].some((each) => each.clusterId !== undefined);
      if (!hasBegun) {
        const decision =
          this.#record && (await untilAborted(this.#record.decide(this.#runtime.clock.wallMs()), signal));
        if (this.#restore !== undefined && decision !== "bootstrap") return this.#restoreIfAsked(this.#restore, signal);
      }
      clusterId ??= await this.#formatToBootstrap(waiting);
      const isComplete = clusterId !== undefined && waiting.every((other) => other.clusterId !== undefined);
      return isComplete ? undefined : "the initial members are being formatted";
    };
    try {
      await this.#retry("this master is waiting to start", signal, step);
    } finally {
      await listener.close();
    }
  }

  /** All configured masters are empty. Returns the reason if this one has to wait. */
  async #restoreIfAsked(request: RestoreRequest, signal: AbortSignal): Promise<string | undefined> {
    if (request.seat !== this.#name) return `${request.seat} is to restore the cluster: its log has the progress`;
    const address = journalAddress(this.#config);
    await restoreMaster(this.#directory, request, { runtime: this.#runtime, address, signal });
    return undefined;
  }

  /**
   * The first configured master chooses the cluster id, and the others adopt it. Undefined if it has not been chosen
   * yet.
   */
  async #formatToBootstrap(others: readonly WaitingMaster[]): Promise<ClusterId | undefined> {
    const expected = this.#config["cluster.id"];
    if (expected !== undefined) {
      throw new HeadpondError(
        "not-found",
        `all masters are empty, and cluster ${expected} (cluster.id) may have existed before: remove cluster.id to bootstrap a new cluster, or restore a backup`,
      );
    }
    const [first] = Object.keys(this.#config["journal.raft.members"]).sort();
    const chosen = others.find((other) => other.clusterId !== undefined)?.clusterId;
    const clusterId = chosen ?? (first === this.#name ? parseClusterId(randomUUID()) : undefined);
    if (clusterId === undefined) return undefined;
    await this.#format(journalToFormat(this.#config, clusterId));
    this.#runtime.logger.warn("formatted a new, empty cluster", { clusterId, directory: this.#directory });
    return clusterId;
  }

  /** Returns the reason if it cannot join yet. */
  async #formatToJoin(cluster: MemberList, signal: AbortSignal): Promise<string | undefined> {
    if (!hasLeader(cluster)) {
      return (
        `${this.#directory} is empty, and cluster ${cluster.clusterId} has no leader that could add this master. ` +
        "If most masters have lost their disks, restore the journal (docs/operations/backup-restore.md)"
      );
    }
    const id = `${this.#name.slice(0, configuredIdLengthMax)}-${randomBytes(suffixBytes).toString("hex")}`;
    const joining = this.#joining(id, cluster, signal);
    const journal = await joining.prepare();
    await joining.takeKeys(await SecretKeys.of(this.#runtime.privateDisk, secretsFile(this.#config)));
    await this.#format(journal);
    const replaces = this.#predecessor(id, cluster)?.id;
    this.#runtime.logger.warn("the directory was empty: joining under a new id", { id, replaces });
    return undefined;
  }

  #joining(id: string, cluster: MemberList, signal: AbortSignal): Joining {
    const replace = this.#predecessor(id, cluster)?.id as MasterId | undefined;
    return new Joining(this.configOf(id), this.#runtime, { seeds: this.#seeds, replace, learner: false, signal });
  }

  /** The member that had this configured name before the master `id`. */
  #predecessor(id: string, { members }: MemberList): MasterStatus | undefined {
    const address = journalAddress(this.#config);
    const others = members.filter((member) => member.id !== id);
    // A member may be recorded under a shorter form of its host name: `pod.service` for `pod.service.namespace.svc`.
    const isHere = ({ journalAddress: recorded = "" }: MasterStatus): boolean =>
      recorded === address || (recorded.startsWith(`${this.#name}.`) && address.startsWith(`${this.#name}.`));
    return others.find(isHere) ?? others.find((member) => member.id === this.#name);
  }

  #format(journal: NewJournal): Promise<void> {
    const { privateDisk: disk, clock } = this.#runtime;
    return formatLocked({ disk, clock, directory: this.#directory, journal });
  }

  /** The members, according to any running master. Undefined if none responds. */
  async #members(signal: AbortSignal): Promise<MemberList | undefined> {
    const { network, clock, nodeToken } = this.#runtime;
    const token = nodeToken === undefined ? {} : { token: nodeToken };
    const client = connect({ masters: this.#seeds, network, clock, clientName: `joining ${this.#name}`, ...token });
    try {
      return await client.membership.members({ signal, timeoutMs: membersTimeoutMs });
    } catch (error) {
      if (toHeadpondError(error).retryable || toHeadpondError(error).code === "timeout") return undefined;
      throw error;
    } finally {
      await client.close();
    }
  }

  /** Repeats `step` while it throws or returns a reason to wait. */
  async #retry(message: string, signal: AbortSignal, step: () => Promise<string | undefined>): Promise<void> {
    const { clock, logger } = this.#runtime;
    let logged = { reason: "", atMs: 0 };
    for (;;) {
      const reason = await step().catch((error: unknown) => toHeadpondError(error).message);
      signal.throwIfAborted();
      this.#reason = reason;
      if (reason === undefined) return;
      if (reason !== logged.reason || clock.monotonicMs() - logged.atMs > remindMs) {
        logger.info(message, { reason });
        logged = { reason, atMs: clock.monotonicMs() };
      }
      await clock.sleep(retryMs, signal);
    }
  }
}

function hasLeader({ members }: MemberList): boolean {
  return members.some(({ role }) => role === "leader");
}
