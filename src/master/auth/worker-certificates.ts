/**
 * Limits a worker certificate to what a worker, its gateways and the commands on its machine need: reading, loading and
 * writing files, reading the cluster's status, and speaking for its own worker. This applies whether access control is
 * on or off, before the rules of access-rules.ts. A method that is missing from the table does not compile.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type HubSettings, wholeHubUri } from "../../base/models/hub-settings.ts";
import type { PeerCertificate } from "../../io/network.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { Access } from "./access.ts";

export type WorkerCertificateDependencies = {
  readonly access: Pick<Access, "policy" | "isPart">;
  readonly registry: Pick<WorkerRegistry, "get">;
  /** If absent, workers cannot mount the Hub. */
  readonly hub: HubSettings | undefined;
  /** Names and addresses of the masters, for refusals. */
  readonly masters: () => readonly string[];
};

type Permission<Request> = boolean | "hub-mount" | "own-waits" | { readonly worker: (request: Request) => WorkerId };
type Handler = (request: never, context: RequestContext) => unknown;

/** More than the registry accepts. */
const ownersMax = 100_000;
const ownWorker = { worker: ({ workerId }: { readonly workerId: WorkerId }) => workerId };

const permissions: { readonly [K in keyof MasterMethods]: Permission<RequestOf<MasterMethods[K]>> } = {
  // The worker itself.
  attachWorker: { worker: ({ address }) => address.id },
  reportHoldings: ownWorker,
  heartbeat: ownWorker,
  reportLoad: ownWorker,
  leaseOrigins: ownWorker,
  copiers: ownWorker,
  keepers: ownWorker,
  reportEgress: ownWorker,
  workerChanges: true,
  readLeaseRecalls: true,
  releaseReadLeases: true,
  describe: true,
  holders: true,
  signpost: true,
  masters: true,
  members: true,
  renewCertificate: true,

  // Gateways and exported models.
  identify: true,
  openSession: true,
  keepSession: true,
  closeSession: true,
  stat: true,
  list: true,
  mounts: true,
  watch: true,
  sync: true,
  open: true,
  location: true,
  workers: true,
  authorize: true,
  confirm: true,
  revision: true,
  models: true,
  aliases: true,
  create: true,
  complete: true,
  abandon: true,
  beginWrite: true,
  renewWrite: true,
  commitWrite: true,
  abortWrite: true,
  mkdir: true,
  symlink: true,
  remove: true,
  rename: true,
  setAttributes: true,
  mount: "hub-mount",

  // Commands on the worker's machine: `status`, `doctor`, `load`, `fs persist` and `artifacts`.
  clusterStatus: true,
  journalStatus: true,
  serverInfo: true,
  drains: true,
  versions: true,
  planLoad: true,
  estimate: true,
  modelPaths: false,
  modelSummaries: false,
  activity: false,
  mountHealth: false,
  persist: true,
  // The CSI driver asks why a pod's load waits.
  why: "own-waits",
  load: true,
  jobs: true,
  job: true,
  watchJob: true,
  leases: true,
  prepareLease: true,
  ttl: true,

  prepareBench: false,
  pin: false,
  replicas: false,
  free: false,
  cancelJob: false,
  retryJob: false,
  revokeLease: false,
  unmount: false,
  checkChain: false,
  drain: false,
  forgetWorker: false,
  setAlias: false,
  removeAlias: false,
  policies: false,
  setPolicy: false,
  removePolicy: false,
  planPolicies: false,
  addMember: false,
  promoteMember: false,
  removeMember: false,
  transferLeadership: false,
  raiseFeatureLevel: false,
  journalCheckpoint: false,
  journalBackup: false,
  journalMove: false,
  journalVerify: false,
  secretKeys: false,
  audit: false,
  logLevel: false,
  setLogLevel: false,
  nodeReport: false,
  prepareDiagnostics: false,
  hooks: false,
  setHook: false,
  testHook: false,
  lookAtStores: false,
  access: false,
  changeAccess: false,
  egress: false,
  egressBudgets: false,
  setEgressBudget: false,
  removeEgressBudget: false,
  prices: false,
  changePrices: false,
};

/** Methods that are always permitted keep their handler, so hot paths cost nothing. */
export function limitWorkerCertificates(
  handlers: Handlers<MasterMethods>,
  dependencies: WorkerCertificateDependencies,
): Handlers<MasterMethods> {
  const limits = new WorkerLimits(dependencies);
  const entries = Object.entries(handlers as unknown as Record<keyof MasterMethods, Handler>).map(([key, handler]) => {
    const permission: Permission<never> = permissions[key as keyof MasterMethods];
    const limited: Handler = (request, context) => {
      limits.check(key, permission, request, context);
      return handler(request, context);
    };
    return [key, permission === true ? handler : limited];
  });
  return Object.fromEntries(entries) as Handlers<MasterMethods>;
}

class WorkerLimits {
  readonly #deps: WorkerCertificateDependencies;
  /** The certificate that last spoke for each worker. */
  readonly #owners = new BoundedMap<WorkerId, PeerCertificate>({ entriesMax: ownersMax });

  constructor(dependencies: WorkerCertificateDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `denied`. */
  check(method: string, permission: Permission<never>, request: never, context: RequestContext): void {
    const { certificate } = context;
    if (certificate === undefined) return;
    if (typeof permission === "object")
      return this.#speakFor(permission.worker(request), certificate, method === "attachWorker");
    if (certificate.limitedTo !== "worker" || this.#hasUserToken(context)) return;
    if (permission === "own-waits" && this.#asksOfOwnLoad(request, certificate)) return;
    const { hub, masters } = this.#deps;
    const mount = permission === "hub-mount" ? (request as RequestOf<MasterMethods["mount"]>) : undefined;
    if (mount !== undefined && hub !== undefined && isMirrorMount(mount, hub)) return;
    const remedy =
      mount?.uri === wholeHubUri
        ? "give the masters this worker's hub.path, hub.endpoint and hub.tokenFile, or mount the Hub from a master"
        : `run the command on a master (${masters().join(", ")}), or with a client certificate or a token`;
    throw new HeadpondError(
      "denied",
      `${certificate.name} has a worker certificate, which may not call ${method}: ${remedy}`,
    );
  }

  #asksOfOwnLoad({ job, worker = "" }: RequestOf<MasterMethods["why"]>, { name }: PeerCertificate): boolean {
    return job !== undefined && this.#owners.get(worker as WorkerId)?.name === name;
  }

  /** A user's token takes precedence, and the access rules verify it. A node's token does not lift the limits. */
  #hasUserToken(context: RequestContext): boolean {
    const { access } = this.#deps;
    return access.policy.isOn && context.peer.token !== undefined && !access.isPart(context);
  }

  /** A worker certificate takes over another name's worker only if it is lost and had an unrestricted certificate. */
  #speakFor(id: WorkerId, certificate: PeerCertificate, isAttaching: boolean): void {
    const worker = this.#deps.registry.get(id);
    if (worker === undefined && !isAttaching) return;
    const owner = this.#owners.get(id) ?? certificate;
    const isProtected = worker !== undefined && (worker.state !== "lost" || owner.limitedTo === "worker");
    if (certificate.limitedTo === "worker" && owner.name !== certificate.name && isProtected) {
      throw new HeadpondError(
        "denied",
        `${certificate.name} may not speak for worker ${id}, which belongs to ${owner.name}: set another worker.id, or issue the certificate with that name first`,
      );
    }
    if (certificate.isPart) this.#owners.set(id, certificate);
  }
}

/**
 * Whether this is the mount that the Hub mirror creates on first use. The master reads the token file and sends it to
 * the endpoint, so with a token both must be the master's own settings.
 */
function isMirrorMount(
  { path, uri, readOnly, replaces, options = {} }: RequestOf<MasterMethods["mount"]>,
  hub: HubSettings,
): boolean {
  const { sync: _sync, endpoint, token, ...others } = options;
  const isOwnToken = hub.tokenFile !== undefined && token === `file:${hub.tokenFile}` && endpoint === hub.endpoint;
  const isHub = uri === wholeHubUri && readOnly === true && replaces !== true && path === hub.path;
  return isHub && Object.keys(others).length === 0 && (token === undefined || isOwnToken);
}
