/**
 * `headpond master --join`: adds a master with an empty directory to a running cluster. It gets the cluster id from a
 * live master, formats, starts, joins as a learner, catches up and becomes a voter. `--replace` also removes a dead
 * master. An interrupted join resumes when the command is run again.
 */

import { formatAddress } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { defined } from "../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { type ClusterId, type MasterId, parseClusterId } from "../base/ids.ts";
import { backticked } from "../base/shell.ts";
import { connect } from "../client/connect.ts";
import type { Membership } from "../client/membership.ts";
import { parseSecretKeys, type SecretKeys } from "../io/crypto/seal.ts";
import { Receiver } from "../io/crypto/wrapped-key.ts";
import { joinAsLearner, promoteWhenLevel, waitUntilLevel } from "./join-steps.ts";
import type { NewJournal } from "./master-directory.ts";
import { type Runtime, reachedHost } from "./serve.ts";

export type JoinOptions = {
  /** `host:port` of masters of the cluster. */
  readonly seeds: readonly string[];
  /** A dead master to remove once this one has caught up. */
  readonly replace: MasterId | undefined;
  /** Stay a non-voting learner. */
  readonly learner: boolean;
  /** How long to wait for a seed to respond. Default: 30 s. */
  readonly timeoutMs?: number;
  readonly signal: AbortSignal;
};

/** The seeds may still be starting themselves. */
const timeoutMsDefault = 30_000;

type MembersReply = Awaited<ReturnType<Membership["members"]>>;

/** Returns the address at which other masters reach this journal. Throws `invalid` if it is unknown. */
export function journalAddress(config: Config): string {
  const { port } = config["journal.raft.listen"];
  return formatAddress({ host: reachedHost(config["journal.raft.listen"].host, config, "journal.raft.listen"), port });
}

export class Joining {
  readonly #config: Config;
  readonly #runtime: Runtime;
  readonly #options: JoinOptions;
  readonly #id: MasterId;

  constructor(config: Config, runtime: Runtime, options: JoinOptions) {
    this.#config = config;
    this.#runtime = runtime;
    this.#options = options;
    this.#id = config["master.id"] as MasterId;
    if (config["journal.type"] !== "raft") {
      throw new HeadpondError("invalid", `--join needs journal.type raft, not ${config["journal.type"]}`);
    }
    if (options.replace === this.#id) {
      throw new HeadpondError(
        "invalid",
        `--replace ${this.#id}: this master has the same id, and ids are not used again: give master.id a new one`,
      );
    }
  }

  /** Returns the journal to format an empty directory with. Throws if this master could not be added afterwards. */
  async prepare(): Promise<NewJournal> {
    const { clusterId, members, removed = [] } = await this.#findCluster();
    const wanted = this.#config["cluster.id"];
    if (wanted !== undefined && wanted !== clusterId) {
      throw new HeadpondError(
        "invalid",
        `${this.#options.seeds.join(", ")} belong to cluster ${clusterId}, but cluster.id is ${wanted}`,
      );
    }
    const own = members.find(({ id }) => id === this.#id);
    if (own?.reachable === true) {
      throw new HeadpondError(
        "already-exists",
        `${this.#id} is a member already, and is running at ${own.address}: give this master a master.id of its own`,
      );
    }
    const address = journalAddress(this.#config);
    if (own?.awaited === true && own.journalAddress !== address) {
      throw new HeadpondError(
        "already-exists",
        `${this.#id} was added at ${own.journalAddress} and has never joined, and this master is at ${address}: ` +
          `${backticked`headpond cluster remove ${this.#id}`}, then start this again`,
      );
    }
    if (own !== undefined && own.awaited !== true) {
      throw new HeadpondError(
        "already-exists",
        `${this.#id} is a member already, with another disk than this empty one: give this master a new master.id, and start it with ` +
          `--join ${this.#options.seeds.join(",")} --replace ${this.#id}`,
      );
    }
    if (removed.includes(this.#id)) {
      throw new HeadpondError(
        "already-exists",
        `${this.#id} was removed from this cluster, and ids are not used again: give this master a new master.id`,
      );
    }
    this.#checkReplaced(members);
    const taken = members.find(
      ({ id, journalAddress: at }) => at === address && id !== this.#options.replace && id !== this.#id,
    );
    if (taken !== undefined) {
      const advice =
        taken.awaited === true
          ? `, which has never joined: if that id is wrong, ${backticked`headpond cluster remove ${taken.id}`}, then start this again`
          : ": give journal.raft.listen another";
      throw new HeadpondError("invalid", `${address} is the address of ${taken.id}${advice}`);
    }
    return { type: "raft", id: this.#id, clusterId: parseClusterId(clusterId), founders: undefined };
  }

  /** Checks that an already formatted directory belongs to the seeds' cluster. */
  async check(clusterId: ClusterId): Promise<void> {
    const reply = await this.#findCluster();
    if (reply.clusterId === clusterId) return;
    throw new HeadpondError(
      "invalid",
      `${this.#config["master.dir"]} belongs to cluster ${clusterId}, ${this.#options.seeds.join(", ")} to ${reply.clusterId}`,
    );
  }

  /** Fetches the cluster's secret encryption keys, if any. A master cannot lead without them. */
  async takeKeys(keys: SecretKeys): Promise<void> {
    if (keys.id !== undefined) return;
    const receiver = new Receiver();
    try {
      const request = { step: "share", to: receiver.address } as const;
      const { parcel = "" } = await this.#withMembership((membership, signal) =>
        membership.secretKeys(request, { signal }),
      );
      await keys.replace(parseSecretKeys(receiver.unpack(parcel), "the answer"));
      this.#runtime.logger.info("received the secret encryption keys from the other masters", { keys: keys.ids });
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) throw error;
    }
  }

  /** Call once this master listens. Resolves when it is a voter or, with `learner`, has caught up. */
  async join(): Promise<void> {
    const { clock, logger } = this.#runtime;
    const { replace, learner } = this.#options;
    const note = (text: string): void => logger.info(text);
    await this.#withMembership(async (membership, signal) => {
      const parts = { membership, clock, signal, note };
      const address = journalAddress(this.#config);
      const { members } = await membership.members({ signal });
      const replaced = members.find(({ id }) => id === replace);
      // Two members at one address would be indistinguishable to their peers.
      if (replaced?.journalAddress === address) await this.#remove(membership, members, signal);
      // An existing member's address change is picked up automatically.
      const own = members.find(({ id }) => id === this.#id);
      if (own === undefined || own.awaited === true) await joinAsLearner(parts, this.#id, address);
      await waitUntilLevel(parts, this.#id);
      if (replaced !== undefined && replaced.journalAddress !== address) {
        await this.#remove(membership, (await membership.members({ signal })).members, signal);
      }
      if (!learner) await promoteWhenLevel(parts, this.#id);
      logger.info(learner ? "joined as a learner" : "joined as a voter", { address });
    });
  }

  async #remove(membership: Membership, members: MembersReply["members"], signal: AbortSignal): Promise<void> {
    const { replace } = this.#options;
    if (replace === undefined) return;
    this.#checkReplaced(members);
    if (await membership.remove(replace, { signal }))
      this.#runtime.logger.info("removed a dead master", { id: replace });
  }

  #checkReplaced(members: MembersReply["members"]): void {
    const { replace } = this.#options;
    if (replace === undefined) return;
    const replaced = members.find(({ id }) => id === replace);
    if (replaced === undefined) {
      const known = members.map(({ id }) => id).join(", ");
      // On a second run, the replacement has already happened.
      if (members.some(({ id }) => id === this.#id)) return;
      throw new HeadpondError("not-found", `--replace ${replace}: there is no such member, only ${known}`);
    }
    if (replaced.reachable === true) {
      throw new HeadpondError(
        "invalid",
        `--replace ${replace}: it is still running. Stop it first, or omit --replace and remove it later: ${backticked`headpond cluster remove ${replace}`}`,
      );
    }
  }

  /** Logs first, because unreachable seeds are retried for a while. */
  async #findCluster(): Promise<MembersReply> {
    const { clock, logger } = this.#runtime;
    const { seeds: masters, timeoutMs = timeoutMsDefault } = this.#options;
    logger.info("contacting the masters to join their cluster", {
      masters,
      until: new Date(clock.wallMs() + timeoutMs),
    });
    try {
      return await this.#withMembership((membership, signal) => membership.members({ signal, timeoutMs }));
    } catch (cause) {
      if (!isHeadpondError(cause, "unavailable", "timeout")) throw cause;
      const advice = "check that one of them runs, and that these are the addresses of master.rpc";
      throw new HeadpondError(
        cause.code,
        `--join ${masters.join(",")}: no master answers (${cause.message}): ${advice}`,
        {
          cause,
        },
      );
    }
  }

  async #withMembership<T>(use: (membership: Membership, signal: AbortSignal) => Promise<T>): Promise<T> {
    const { network, clock, logger, nodeToken } = this.#runtime;
    const { seeds, signal } = this.#options;
    const client = connect({
      masters: seeds,
      network,
      clock,
      logger,
      clientName: `joining ${this.#id}`,
      ...defined({ token: nodeToken }),
    });
    try {
      return await use(client.membership, signal);
    } finally {
      await client.close();
    }
  }
}
