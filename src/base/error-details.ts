/**
 * The keys of an error's `details`. A serialized error carries all of its details, and receivers do not validate them.
 */

/** Read by other processes, which may be of another release, or by users' programs. Never rename or retype one. */
type WireDetails = {
  /** Narrows the error's code, e.g. a `ProblemCode` or the code of an `ExportProblem`. */
  problem: string;
  retryAfterMs: number;
  /** The request is being worked on. Its caller waits as long as this changes. */
  progress: string | number;
  leader: string;
  term: number;
  firstIndex: number;
  intentId: number;
  jobId: number;
  version: number;
  contentVersion: number;
  sessionExpired: boolean;
  path: string;
  field: string;
  featureLevel: number;
  needed: number;
  protocolMin: number;
  protocolMax: number;
  serviceVersion: number;
  service: string;
  clusterId: string;
  clusters: string;
  workers: string;
  keyId: string;
  /** Why home has refused a site. */
  refusal: string;
  /** The ticket was refused, and a new one may be accepted. */
  ticket: boolean;
  /** The egress budget that refuses the read. */
  budget: string;
  isAbsent: boolean;
  isConditionFailed: boolean;
  isLink: boolean;
  /** Every other worker would refuse the write too. */
  isEverywhere: boolean;
  isUnwritten: boolean;
  /** The store no longer has this version of the file. */
  gone: boolean;
  withdrawn: boolean;
  unusableVersion: boolean;
  digestMismatch: boolean;
  storeSilent: boolean;
  hasNoReplica: boolean;
  storeCode: string;
  attempts: number;
  originFailures: number;
  hubStatus: number;
  hubError: string;
  hubMessage: string;
  /** The directory of the repository for which the masters want a Hub token. */
  hubRepository: string;
  /** The missing path is in an organization of the cluster, so its name does not mean the Hub. */
  isReserved: boolean;
  /** The worker to ask for the block instead. */
  giver: string;
  coordinator: string;
  workersVersion: number;
  meter: string;
  sequence: number;
  /** The damaged file of a journal, with the `offset` and the entry's `index`. */
  file: string;
  offset: number;
  index: number;
};

/** Read only by the process that has set them. */
type LocalDetails = {
  connecting: boolean;
  directoryFailed: boolean;
  /** The end of a read was withheld from its reader. */
  heldBack: boolean;
  isAbsentObject: boolean;
  isBeingReplaced: boolean;
  isSourceChanged: boolean;
  isSuperseded: boolean;
  /** The directory of an incomplete upload. */
  unfinished: string;
  unreadBytes: number;
  /** The HTTP status for the sender of a webhook. */
  status: number;
  /** The index of a delta's base that cannot be read at `position` for `length` bytes. */
  unusableBase: number;
  position: number;
  length: number;
  azureCode: string;
  zookeeper: string;
  /** The index of the failed operation in a ZooKeeper transaction. */
  operation: number;
};

/** Empty in the SDK's declarations, from which the build strips internal members. */
interface SourceOnly {
  /** @internal */
  readonly hasClosedKeys: true;
}

/**
 * Machine-readable facts, e.g. `{ leader: "h1:7070" }` or `{ retryAfterMs: 500 }`. JSON values only. Headpond's own
 * source may use only the declared keys. Programs that use the SDK may use any.
 */
export type ErrorDetails = "hasClosedKeys" extends keyof SourceOnly
  ? Readonly<Partial<WireDetails & LocalDetails>>
  : Readonly<Record<string, string | number | boolean>>;
