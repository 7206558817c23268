/**
 * The SDK client, created by `connect.ts`. It finds the leader, retries safely and reads from the nearest worker.
 *
 * A change is applied exactly once, however often it is sent. If its outcome is not known, it fails with
 * `unknown-outcome` and no other code. Reads are linearizable by default and never mix two versions of a file.
 *
 * The methods are defined by subject in `api/`, in classes that extend each other: namespace, files, models. This file
 * adds model names, access control and the administration of the cluster.
 */

import type { Credential, Identification } from "../base/auth/access.ts";
import type { ClusterStatus } from "../base/cluster.ts";
import { defined } from "../base/defined.ts";
import type { WorkloadRecord, WorkloadRecordChanges } from "../base/models/workload-record.ts";
import type { WorkloadReport } from "../base/models/workload-report.ts";
import type { ClusterFacts } from "../base/status/checks.ts";
import type { KubernetesReport, KubernetesStatus } from "../base/status/pods.ts";
import { type AskLeader, collectFacts } from "../rpc/cluster-facts.ts";
import type { LogLevelChange } from "../rpc/diagnostics-schemas.ts";
import type { BackupItem, JournalStatus } from "../rpc/journal-schemas.ts";
import type { BackupRequest, CheckpointResult, JournalVerification, ServerInfo } from "../rpc/master/administration.ts";
import { masterService } from "../rpc/master-service.ts";
import { ClientCore, type ClientParts } from "./api/core.ts";
import { type LoadOptions, ModelsApi, type ResolvedLoad } from "./api/models.ts";
import { type DiagnosedNode, diagnoseMaster, diagnoseWorkers } from "./diagnostics.ts";
import { Egress } from "./egress.ts";
import { Hooks } from "./hooks.ts";
import { Leases } from "./leases.ts";
import type { CallOptions } from "./master-calls.ts";
import { Membership } from "./membership.ts";
import { type AcquiredModel, type AcquireModelOptions, acquireModel } from "./models/acquire.ts";
import { pathOfName, selectionOfNames } from "./models/name-paths.ts";
import type { PublishedModel, PublishOptions, PublishPlan } from "./models/publish.ts";
import { type ResolvedModel, type ResolveModelOptions, resolveModel } from "./models/resolve-name.ts";
import { Permissions } from "./permissions.ts";
import { PriceList } from "./prices.ts";
import { openProbe, type Probe, type ProbedWorker } from "./probes.ts";
import { Quotas } from "./quotas.ts";
import type { ReadOptions } from "./read-options.ts";
import { Sites } from "./sites.ts";

const methods = masterService.methods;

/**
 * A connection to a cluster, created by `connect`. Times are in milliseconds and sizes in bytes.
 *
 * Calls throw `HeadpondError`: `code` identifies the error, `retryable` says whether the same call may succeed later,
 * and `outcome` whether a change may have been applied anyway. Any call can fail with `unavailable` (no master
 * responds), `timeout` or `cancelled`. A change can also fail with `unknown-outcome`.
 *
 * @example
 * await using client = connect({ masters: "m1:7070" });
 */
export class HeadpondClient extends ModelsApi implements AsyncDisposable {
  /**
   * Leases, which keep an exported model on its worker while a program uses it.
   *
   * @example
   * await using lease = await client.leases.acquire({ worker, path, directory, holder: "my engine" });
   */
  readonly leases: Leases;
  readonly #core: ClientCore;

  /** @internal */
  constructor(parts: ClientParts) {
    const core = new ClientCore(parts);
    super(core);
    this.#core = core;
    this.leases = new Leases(parts);
  }

  /**
   * Resolves a path, `org/name[@revision][:quantization]` or the same after `hf://`, to a path and a commit, exactly as
   * every other interface does. A name without a directory in the cluster is looked up on the Hub. Throws `not-found`,
   * or `unauthenticated` or `denied` for a gated repository that no token may read.
   *
   * @example
   * const { path, commit } = await client.resolveModel("acme/tiny@v1.0", { hubToken: "hf_..." });
   * await (await client.load(path)).done();
   */
  resolveModel(model: string, options: ResolveModelOptions = {}): Promise<ResolvedModel> {
    return resolveModel(this, model, options);
  }

  /** @internal */
  useHubToken(token: string): void {
    this.#core.parts.useHubToken?.(token);
  }

  /** @internal */
  protected override async resolveLoad(model: string, options: LoadOptions): Promise<ResolvedLoad> {
    const { signal, timeoutMs, hubToken, selection, base } = options;
    const call = defined({ signal, timeoutMs, hubToken });
    const named = await pathOfName(this, model, "load", call);
    return {
      path: named.path,
      ...selectionOfNames([named], selection),
      base: base && (await pathOfName(this, base, "cached", call)).path,
    };
  }

  /**
   * Makes a model available as ordinary files on one worker's machine, and keeps it there until it is released or this
   * client is closed. It resolves the name, loads what is missing, waits for the directory and leases it. Throws what
   * `resolveModel` and `load` throw, `not-found` for a repository without weights, `invalid` for a path with several
   * models, and `unsupported` if the worker exports no models (`worker.files`).
   *
   * @example
   * await using model = await client.acquireModel("acme/tiny@v1.0", { holder: "my engine" });
   * console.log(model.directory, model.commit);
   */
  acquireModel(model: string | ResolvedModel, options: AcquireModelOptions): Promise<AcquiredModel> {
    return acquireModel(this, this.#core.parts, model, options);
  }

  /**
   * Uploads a local directory as a version of `model`, which is `org/name`, `org/name@VERSION` or a path. It resumes an
   * interrupted upload of the same files, and returns the newest version if that has exactly them. Throws `invalid` if
   * the directory is not one complete model, `version-mismatch` if a file changes meanwhile, and `already-exists` if
   * the named version has other files.
   *
   * @example
   * const { version, commit } = await client.publish("./checkpoint", "acme/chat", { exclude: ["optimizer.pt"] });
   */
  async publish(directory: string, model: string, options: PublishOptions = {}): Promise<PublishedModel> {
    // Hashing needs top-level await, which would keep `require` from loading the SDK.
    const { publishModel } = await import("./models/publish.ts");
    return publishModel({ client: this, clock: this.#core.parts.clock }, directory, model, options);
  }

  /**
   * Returns what `publish` would do, after the same checks, and changes nothing.
   *
   * @example
   * const { version, uploadBytes, skipped } = await client.planPublish("./checkpoint", "acme/chat");
   */
  async planPublish(directory: string, model: string, options: PublishOptions = {}): Promise<PublishPlan> {
    const { planPublish } = await import("./models/publish.ts");
    return planPublish({ client: this, clock: this.#core.parts.clock }, directory, model, options);
  }

  // Access.

  /**
   * Returns the identity and grants of this client, or of `credential`. Throws `unauthenticated` if the credential is
   * not valid.
   *
   * @example
   * const { isOn, caller, grants } = await client.identify();
   */
  identify(credential: Credential = {}, options: CallOptions = {}): Promise<Identification> {
    return this.#core.read(methods.identify, credential, options);
  }

  /**
   * Access control: grants, tokens and keys.
   *
   * @example
   * const { isOn, grants, credentials } = await client.permissions.state();
   */
  get permissions(): Permissions {
    return new Permissions(this.#core.masters, this.#core.session);
  }

  /**
   * Webhooks, incoming (a store reports a change) and outgoing (the cluster reports an event).
   *
   * @example
   * for (const { name, state } of await client.hooks.list()) console.log(name, state);
   */
  get hooks(): Hooks {
    return new Hooks(this.#core.masters, this.#core.session);
  }

  /**
   * Sites: other clusters that follow this one, and the home that this one follows.
   *
   * @example
   * for (const { name, state } of (await client.sites.list()).sites) console.log(name, state);
   */
  get sites(): Sites {
    return new Sites(this.#core.masters);
  }

  /**
   * The teams' quotas on the cache space that they protect.
   *
   * @example
   * await client.quotas.set("chat", "40%");
   */
  get quotas(): Quotas {
    return new Quotas(this.#core.masters);
  }

  /**
   * Egress: traffic between locations, its cost and its budgets.
   *
   * @example
   * const { total } = await client.egress.report({ by: ["day"] });
   */
  get egress(): Egress {
    return new Egress(this.#core.masters, this.#core.session);
  }

  /**
   * Transfer prices between regions and clouds.
   *
   * @example
   * const { links, places } = await client.prices.state();
   */
  get prices(): PriceList {
    return new PriceList(this.#core.masters, this.#core.session);
  }

  // The cluster.

  /**
   * Returns the masters, workers and counters, as seen by the responding master.
   *
   * @example
   * const { leader, workers } = await client.cluster();
   */
  cluster(options: CallOptions = {}): Promise<ClusterStatus> {
    return this.#core.read(methods.clusterStatus, {}, options);
  }

  /**
   * What the checks of `doctor` and `status` need besides the cluster's status.
   * @internal
   */
  facts(cluster: ClusterStatus, options: CallOptions = {}): Promise<ClusterFacts> {
    const ask: AskLeader = (name, request) => this.#core.read(methods[name] as never, request, options);
    return collectFacts(cluster, this.#core.parts.clock.wallMs(), ask);
  }

  /**
   * The pods that wait for a model volume, as the Kubernetes controller has last reported them.
   * @internal
   */
  kubernetesStatus(options: CallOptions = {}): Promise<KubernetesStatus> {
    return this.#core.read(methods.kubernetesStatus, {}, options);
  }

  /** @internal */
  async reportKubernetes(report: KubernetesReport, options: CallOptions = {}): Promise<void> {
    await this.#core.masters.call(methods.reportKubernetes, report, { ...options, retryUnknown: true });
  }

  /** @internal */
  async workloadRecords(options: CallOptions = {}): Promise<readonly WorkloadRecord[]> {
    return (await this.#core.read(methods.workloadRecords, {}, options)).records;
  }

  /** @internal */
  async changeWorkloadRecords(changes: WorkloadRecordChanges, options: CallOptions = {}): Promise<void> {
    await this.#core.masters.call(methods.changeWorkloadRecords, changes, { ...options, retryUnknown: true });
  }

  /** @internal */
  async reportWorkloads(report: WorkloadReport, options: CallOptions = {}): Promise<void> {
    await this.#core.masters.call(methods.reportWorkloads, report, { ...options, retryUnknown: true });
  }

  /**
   * Administration of the masters: membership and leadership.
   *
   * @example
   * const { members } = await client.membership.members();
   */
  get membership(): Membership {
    return new Membership(this.#core.masters);
  }

  /**
   * Authorizes the measurements of `headpond bench`.
   * @internal
   */
  openProbe(options: CallOptions = {}): Promise<Probe> {
    return openProbe(this.#core.parts, options);
  }

  /**
   * The log level and support report of the responding master.
   * @internal
   */
  diagnoseMaster(change?: LogLevelChange): DiagnosedNode {
    return diagnoseMaster(this.#core.masters, change);
  }

  /**
   * Authorizes the same for workers.
   * @internal
   */
  diagnoseWorkers(
    change: LogLevelChange | undefined,
    options: CallOptions,
  ): Promise<(worker: ProbedWorker) => DiagnosedNode> {
    return diagnoseWorkers(this.#core.parts, change, options);
  }

  /**
   * Returns the software version, clock and disk state of the responding master.
   *
   * @example
   * const { version } = await client.serverInfo();
   */
  serverInfo(options: CallOptions = {}): Promise<ServerInfo> {
    return this.#core.read(methods.serverInfo, {}, options);
  }

  /**
   * Returns the journal state of the responding master.
   *
   * @example
   * const { lastIndex, appliedIndex } = await client.journalStatus();
   */
  journalStatus(options: CallOptions = {}): Promise<JournalStatus> {
    return this.#core.read(methods.journalStatus, {}, options);
  }

  /**
   * Writes a checkpoint now. The next start recovers from it.
   *
   * @example
   * const { index } = await client.journalCheckpoint();
   */
  journalCheckpoint(options: CallOptions = {}): Promise<CheckpointResult> {
    // A retry only writes one more checkpoint.
    return this.#core.masters.call(methods.journalCheckpoint, {}, { ...options, retryUnknown: true, isLong: true });
  }

  /**
   * Reads the whole journal and checks every entry.
   *
   * @example
   * const { ok, findings } = await client.journalVerify();
   */
  journalVerify(options: CallOptions = {}): Promise<JournalVerification> {
    return this.#core.masters.call(methods.journalVerify, {}, { ...options, readOnly: true, isLong: true });
  }

  /**
   * Streams a journal backup in pieces, as `headpond journal backup` stores it. `from` selects the master.
   *
   * @example
   * for await (const { about, entries } of client.journalBackup({})) console.log(about ?? entries?.length);
   */
  journalBackup(
    request: BackupRequest,
    options: CallOptions & Pick<ReadOptions, "from"> = {},
  ): AsyncIterable<BackupItem> {
    return this.#core.masters.openStream(methods.journalBackup, request, options);
  }

  /**
   * Closes the session and all connections.
   *
   * @example
   * await client.close();
   */
  async close(): Promise<void> {
    this.leases.close();
    await this.#core.close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }
}
