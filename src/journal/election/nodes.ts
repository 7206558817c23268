/**
 * The election's nodes in ZooKeeper (docs/formats/zookeeper.md), and the candidate ranking derived from them. No I/O.
 *
 * A *mark* is a random string that identifies one candidacy. It finds a node whose create got no response, and lets a
 * candidacy continue in a new session. A candidate that steps back takes a new mark.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Candidate } from "./election.ts";

export const nodeFormatVersion = 1;

export type ElectionPaths = {
  readonly root: string;
  readonly cluster: string;
  /** One ephemeral node per candidacy, `MARK-NNNNNNNNNN`. */
  readonly masters: string;
  /** One node per master that has ever participated, by its id. */
  readonly known: string;
  readonly leader: string;
};

export function electionPaths(root: string): ElectionPaths {
  const below = (name: string): string => `${root === "/" ? "" : root}/${name}`;
  return { root, cluster: below("cluster"), masters: below("masters"), known: below("known"), leader: below("leader") };
}

/** The data of a candidate's node. */
export type CandidateData = Candidate & {
  /** Identifies the master's locked directory. Another mark with the same incarnation belongs to a dead process. */
  readonly incarnation: string;
};

export type CandidateNode = CandidateData & { readonly name: string; readonly mark: string; readonly number: number };

/** The leader node's content: the last announced leader, or the successor that it appointed. */
export type LeaderData = {
  readonly id: string;
  readonly mark: string;
  readonly epoch: number;
  /** The appointed successor's mark, until it announces its own epoch. */
  readonly successor: string | undefined;
};

export type Ranking = {
  /** The elected candidate first, then the others by age. */
  readonly order: readonly CandidateNode[];
  /** The last announced leader, if it is still a candidate. */
  readonly leader: CandidateNode | undefined;
  /** The leader, with the epoch that it announced. */
  readonly leads: { readonly id: string; readonly epoch: number } | undefined;
};

/**
 * Ranks the appointed successor first, else the last announced leader, else the oldest candidate. A leader whose
 * session expired thus keeps its position unless another master has claimed it.
 */
export function rank(nodes: readonly CandidateNode[], leader: LeaderData | undefined): Ranking {
  const byAge = [...nodes].sort((a, b) => a.number - b.number);
  const of = (mark: string | undefined): CandidateNode[] => byAge.filter((node) => node.mark === mark);
  const leading = of(leader?.mark);
  const first = [...new Set([...of(leader?.successor), ...leading])];
  const newest = leading.at(-1);
  return {
    order: [...first, ...byAge.filter((node) => !first.includes(node))],
    leader: newest,
    leads: leader === undefined || newest === undefined ? undefined : { id: newest.id, epoch: leader.epoch },
  };
}

/** The node to watch: the predecessor of this candidacy, which may have two nodes (old and new session). */
export function nodeBefore(order: readonly CandidateNode[], mark: string): CandidateNode | undefined {
  return order[order.findIndex((node) => node.mark === mark) - 1];
}

/** Whether only the leader ranks before `mark`. */
export function isNextInLine({ order, leader }: Ranking, mark: string): boolean {
  return leader !== undefined && leader.mark !== mark && order.find((node) => node.mark !== leader.mark)?.mark === mark;
}

/** Parses a node name, whose part after the mark is assigned by ZooKeeper. `undefined` if it is not a candidate's. */
export function parseCandidateName(name: string): { readonly mark: string; readonly number: number } | undefined {
  const match = /^([0-9a-f]{32})-(-?[0-9]{10})$/.exec(name);
  return match === null ? undefined : { mark: match[1] as string, number: Number(match[2]) };
}

export function encodeNode(value: CandidateData | LeaderData | { readonly clusterId: string }): Buffer {
  return Buffer.from(JSON.stringify({ version: nodeFormatVersion, ...value }));
}

export function decodeCandidate(bytes: Buffer): CandidateData {
  const { id, rpc, http, featureLevel, incarnation } = decode(bytes);
  if (typeof id !== "string" || typeof rpc !== "string" || typeof http !== "string") throw unreadable(bytes);
  if (typeof featureLevel !== "number" || typeof incarnation !== "string") throw unreadable(bytes);
  return { id, rpc, http, featureLevel, incarnation };
}

/** `undefined`: no master has announced leadership yet. */
export function decodeLeader(bytes: Buffer): LeaderData | undefined {
  if (bytes.length === 0) return undefined;
  const { id, mark, epoch, successor } = decode(bytes);
  if (typeof id !== "string" || typeof mark !== "string" || typeof epoch !== "number") throw unreadable(bytes);
  return { id, mark, epoch, successor: typeof successor === "string" ? successor : undefined };
}

export function decodeClusterId(bytes: Buffer): string {
  const { clusterId } = decode(bytes);
  if (typeof clusterId !== "string") throw unreadable(bytes);
  return clusterId;
}

/** Later versions may add fields; one that changes the meaning of those here has another number. */
function decode(bytes: Buffer): Readonly<Record<string, unknown>> {
  let value: unknown;
  try {
    value = JSON.parse(bytes.toString("utf8"));
  } catch (error) {
    throw unreadable(bytes, error);
  }
  if (typeof value !== "object" || value === null) throw unreadable(bytes);
  const fields = value as Readonly<Record<string, unknown>>;
  if (fields["version"] === nodeFormatVersion) return fields;
  throw new HeadpondError(
    "unsupported",
    `ZooKeeper: a node of version ${String(fields["version"])}: this release reads ${nodeFormatVersion}`,
  );
}

function unreadable(bytes: Buffer, cause?: unknown): HeadpondError {
  const shown = JSON.stringify(bytes.toString("utf8", 0, 100));
  return new HeadpondError("corrupt", `ZooKeeper: ${shown} was not written by a master`, { cause });
}
