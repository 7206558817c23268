/** The master's RPC methods as `POST /api/v1/rpc/METHOD`. Streams are newline-delimited JSON. */

import type { HttpResponse } from "../../io/http/response.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { AnyMethod } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { requestWithNames } from "./model-layer.ts";
import type { Route } from "./route.ts";

export const rpcPath = "/api/v1/rpc/";

/** Only cluster nodes call these, or they carry secret keys. */
const notOverHttp = undefined;

/** Every method is listed, so that a new one is described or deliberately left out. */
const summaries: Readonly<Record<keyof MasterMethods, string | typeof notOverHttp>> = {
  // Changes of the namespace.
  openSession: "Opens a session, in which each change is applied exactly once.",
  keepSession: "Keeps a session from expiring.",
  closeSession: "Ends a session.",
  create: "Creates an empty file, or begins a direct write of its content.",
  complete: "Completes a direct write.",
  abandon: "Undoes the beginning of a direct write.",
  beginWrite: "Begins a staged write of a file's content.",
  copyWrite: "Stages a write as a copy that the under store makes.",
  storedObject: "Returns the etag and the digests of a file's object in its under store.",
  renewWrite: "Keeps a staged write from expiring.",
  commitWrite: "Atomically replaces a file's content with that of a staged write.",
  abortWrite: "Discards a staged write.",
  mkdir: "Creates a directory.",
  symlink: "Creates a symbolic link.",
  remove: "Removes a file or a directory.",
  rename: "Renames a file or a directory.",
  setAttributes: "Changes the attributes or the mode of a file or a directory.",
  pin: "Protects a model, file or tree from eviction, or ends that protection.",
  ttl: "Sets when a file or tree expires.",
  replicas: "Sets how many workers cache a model, file or tree.",
  mount: "Mounts an under store.",
  unmount: "Removes a mount.",
  // Reads.
  checkChain: "Checks that mounting this cluster in another makes no cycle.",
  stat: "The status of a file or a directory.",
  list: "The children of a directory, or its whole tree.",
  mounts: "The mount table, without secrets.",
  watch: "Follows the changes of the namespace.",
  sync: "Compares a directory or tree with its under store now.",
  open: "The current version of a file, and the workers that cache it.",
  describe: "The descriptor of a file version.",
  manifestEntries: notOverHttp,
  checkManifest: "Whether a version has all the files that its manifest names.",
  holders: "The workers that cache any part of some file versions.",
  location: "Which worker caches which blocks of a file.",
  workers: "The addresses of the workers.",
  authorize: "Asks an under store whether a token may list or read a path.",
  unknownPaths: "Says which paths the namespace lacks, for a cluster that mounts this one.",
  remainingCopies: "The copies of deleted files that workers and sites still have, and why.",
  sharingScopes: "Says which files may share cached bytes, for a cluster that mounts this one.",
  confirm: "Checks that an under store serves a content with the digest that it advertises.",
  revision: "The files of a model or tree, now or at a commit.",
  // Loads and models.
  planLoad: "The plan of a load, without starting it.",
  estimate: "The seconds and dollars until a model is READY, per worker and region.",
  load: "Starts a job that loads a model, file or tree into worker caches.",
  modelPaths: "The paths of the models whose name contains a text.",
  modelSummaries: "The state of some models, counted per region.",
  activity: "The last hour of throughput, and the latest events.",
  mountHealth: "Recent latency, errors and throttling of each mount's under store.",
  persist: "Starts and reports the copying of changes to archives.",
  why: "Why readers, loads and rollouts are waiting, most urgent first.",
  free: "Evicts a model, file or tree from all workers.",
  jobs: "Load jobs, the newest first.",
  job: "The status of a load job.",
  watchJob: "Follows a load job to its end.",
  cancelJob: "Cancels a load job. What it has loaded stays cached.",
  retryJob: "Restarts a load job that failed.",
  drain: "Drains a worker, or returns it to service.",
  forgetWorker: "Declares a worker gone for good.",
  drains: "The workers that are draining or drained.",
  models: "Models and their state on each worker.",
  leases: "The leases on model directories.",
  prepareLease: "What a client needs to ask a worker for a lease. Without the SDK, use /api/v1/leases/acquire.",
  revokeLease: "Ends a lease by its id, although its holder may still read the files.",
  quotas: "The teams, their quotas, and the cache space that they protect.",
  setQuota: "Sets or removes a team's quota.",
  // Versions.
  aliases: "Aliases and their history.",
  setAlias: "Atomically points an alias at a version.",
  rollouts: "What each name of a model serves and loads, here and at every site.",
  changeRollout: "Promotes, pauses, resumes, aborts or retries the rollout of a name.",
  removeAlias: "Removes an alias.",
  versions: "The model versions that policies or aliases manage.",
  policies: "The policies, and how many models each matches.",
  setPolicy: "Creates or replaces a policy.",
  removePolicy: "Removes a policy. Its models stay cached.",
  planPrune: "A page of the old versions of a model, and what still needs them.",
  pruneVersions: "Deletes versions of a model from its store, except those that are needed.",
  planPolicies: "What the policies would do now, optionally with one added or removed.",
  // Administration.
  clusterStatus: "Masters, workers and counters.",
  serverInfo: "This master's version, clock, disk and Hub settings.",
  journalStatus: "The state of this master's journal.",
  journalCheckpoint: "Writes a checkpoint now.",
  journalVerify: "Reads the whole journal and checks every entry.",
  journalMove: "Runs one step of a migration to another kind of journal.",
  journalBackup: "Streams a backup of the journal.",
  masters: "Follows the list of masters and their leader.",
  members: "The masters, with their roles and progress.",
  addMember: "Adds a master as a learner.",
  promoteMember: "Makes a learner a voter once it has caught up.",
  removeMember: "Removes a master.",
  transferLeadership: "Makes another master the leader.",
  raiseFeatureLevel: "Raises the cluster's feature level.",
  audit: "This master's newest audit entries.",
  prepareBench: "The ticket with which workers can be measured.",
  sites: "The sites that were invited, and their states. At a site: its home.",
  inviteSite: "Creates a one-time invitation for a site.",
  configureSite: "Makes a site a relay, or sets its route or location.",
  revokeSite: "Ends a site's access, and optionally removes it from the list.",
  joinHome: "Makes this cluster a site of the home that created an invitation.",
  leaveHome: "Stops this cluster being a site. Its mounts, cached models and aliases stay.",
  followHome: "For a site: waits for changes to the policies, versions and aliases that it follows.",
  reportSite: "For a site: reports its versions, workers, waits, findings and traffic.",
  siteReports: "The last report of each site and its age. At a site: the state of its connection to home.",
  reportKubernetes: "For the Kubernetes controller: reports the pods that wait for a model volume.",
  workloadRecords: "For the Kubernetes controller: returns its records of the workloads that follow an alias.",
  changeWorkloadRecords: "For the Kubernetes controller: sets and removes its records of workloads.",
  reportWorkloads: "For the Kubernetes controller: reports the workloads that follow an alias, and their pods.",
  kubernetesStatus: "The pods that wait for a model volume, and when the controller last reported them.",
  logLevel: "This master's log level.",
  setLogLevel: "Changes this master's log level.",
  nodeReport: "This master's part of a support report.",
  prepareDiagnostics: "The ticket with which workers show their reports or change their log level.",
  hooks: "Incoming and outgoing webhooks.",
  setHook: "Creates or removes a webhook.",
  testHook: "Sends a test message, or rescans the under stores of an incoming webhook.",
  identify: "The identity and grants of the caller, or of a credential.",
  access: "The grants and credentials of access control.",
  changeAccess: "Changes grants or credentials, or turns access control on or off.",
  egress: "Traffic between locations, and its cost.",
  egressBudgets: "The egress budgets, and how much of each is spent.",
  setEgressBudget: "Creates or replaces an egress budget.",
  removeEgressBudget: "Removes an egress budget.",
  prices: "Transfer prices between regions and clouds.",
  changePrices: "Changes transfer prices.",
  secretKeys: notOverHttp,
  admitSite: notOverHttp,
  announceSite: notOverHttp,
  checkRelayPass: notOverHttp,
  admitRelayPass: notOverHttp,
  renewCertificate: notOverHttp,
  lookAtStores: notOverHttp,
  readLeaseRecalls: notOverHttp,
  releaseReadLeases: notOverHttp,
  attachWorker: notOverHttp,
  reportHoldings: notOverHttp,
  heartbeat: notOverHttp,
  reportDrop: notOverHttp,
  reportLoad: notOverHttp,
  reportEgress: notOverHttp,
  leaseOrigins: notOverHttp,
  copiers: notOverHttp,
  keepers: notOverHttp,
  admitLease: notOverHttp,
  reportEngine: notOverHttp,
  awaitAlias: notOverHttp,
  mayFollowLink: notOverHttp,
  signpost: notOverHttp,
  workerChanges: notOverHttp,
};

type Handler = (request: unknown, context: RequestContext) => unknown;

export const rpcRoutes: readonly Route[] = Object.entries(summaries).flatMap(([key, summary]) => {
  const name = key as keyof MasterMethods;
  const method = masterService.methods[name] as AnyMethod;
  if (summary === notOverHttp) return [];
  const route = {
    method: "POST",
    path: rpcPath + name,
    operationId: name,
    summary,
    body: requestWithNames(method),
  } as const;
  const call: Route["serve"] = ({ handlers, body, context }) => (handlers[name] as Handler)(body, context);
  if (method.kind === "unary") return { ...route, reply: method.reply, serve: call };
  const serve: Route["serve"] = (exchange) => sendLines(call(exchange) as AsyncIterable<unknown>, exchange.response);
  return { ...route, reply: method.item, contentType: "application/x-ndjson", serve };
});

async function sendLines(stream: AsyncIterable<unknown>, response: HttpResponse): Promise<void> {
  const items = stream[Symbol.asyncIterator]();
  // Send the status only after the first item, so that an early failure is an HTTP error and not a broken stream.
  let next = await items.next();
  response.head(200, { "content-type": "application/x-ndjson", "cache-control": "no-store" });
  try {
    for (; next.done !== true; next = await items.next()) {
      await response.write(Buffer.from(`${JSON.stringify(next.value)}\n`));
    }
  } finally {
    await items.return?.();
  }
  response.end();
}
