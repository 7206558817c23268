/** Mount RPCs. A new mount is checked against its under store before it is journaled. */

import { present } from "../../base/assert.ts";
import { type ClusterLink, chainWith, isChainError } from "../../base/cluster-chain.ts";
import { isDefaultStore } from "../../base/default-store.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, messageOf, throwIfCancelled } from "../../base/errors.ts";
import { type HubSettings, hasOwnHubSource, isAutomaticHubMount } from "../../base/models/hub-settings.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { KeyedMutex } from "../../base/mutex.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { isSameRepository } from "../../base/repository-mounts.ts";
import { backticked } from "../../base/shell.ts";
import { optionsKeptByUpdate, showsSameHome } from "../../base/site-mount.ts";
import { formatBytes, formatCount, MiB } from "../../base/units.ts";
import { archiveOf, isWorkerStorage, workersUri } from "../../base/worker-storage.ts";
import type { Mount } from "../../namespace/command.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { isClusterUri } from "../../under-store/cluster/uri.ts";
import { locationOfStore } from "../../under-store/location.ts";
import type { ReadOptions, UnderStore } from "../../under-store/under-store.ts";
import { checkArchiveOptions } from "../archive/archive-target.ts";
import type { HubAccess } from "../hub/access.ts";
import type { Organizations } from "../hub/organizations.ts";
import { RemoteAccess } from "../hub/remote-access.ts";
import type { VacantNames } from "../hub/vacant-names.ts";
import { type Leadership, stampOf } from "../leader/leadership.ts";
import type { EarlierCommits } from "../models/earlier-commits.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { ChangedSettings } from "../state/changed-settings.ts";
import {
  originBudget,
  refusesChanges,
  sharingOf,
  storeOptions,
  syncPolicy,
  verifiesBeforeRead,
} from "../state/mount-options.ts";
import type { MountSecrets } from "../state/mount-secrets.ts";
import type { UnderStores } from "../state/under-stores.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;
type Options = Readonly<Record<string, string>>;

/** Normalizes and redacts under store URIs and options; `under-store/open.ts` in production. */
export type StoreNames = {
  readonly normalise: (uri: string) => string;
  /** Options with plain secrets replaced by `***`. */
  readonly redact: (uri: string, options: Options) => Options;
};

export type MountServiceDependencies = {
  readonly leadership: Leadership;
  readonly changedSettings: Pick<ChangedSettings, "listen">;
  readonly stores: UnderStores;
  readonly names: StoreNames;
  readonly secrets: Pick<MountSecrets, "seal" | "open">;
  readonly onChanged: () => void;
  readonly hubAccess: Pick<HubAccess, "authorize" | "refs">;
  readonly hubSettings: HubSettings | undefined;
  readonly vacantNames: Pick<VacantNames, "directoryOf">;
  readonly organizations: Pick<Organizations, "record">;
  readonly aliases: Pick<AliasStore, "near" | "names">;
  readonly earlier: Pick<EarlierCommits, "servedBy" | "contentsOf">;
  /** This cluster. */
  readonly self: ClusterLink;
};

/** A chain check passes from cluster to cluster. Each uses only part of the remaining time, so its caller can reply. */
const chainTimeoutMs = 3000;
const chainTimePart = 0.8;
/** Maximum inodes counted to report what a forced unmount would lose. */
const countedMax = 100_000;
const countedAtOnce = 500;
/** Limits on one relayed read, and on the buffers of all running ones. */
const relayedRangeBytesMax = 16 * MiB;
const relayedBytesMax = 256 * MiB;

/** Another change of the mount was applied during the check of its store, and must not be undone. */
const changedMeanwhile = new Error("the mount has changed");

export class MountService {
  readonly #proposals = new KeyedMutex<Path>();
  readonly #leadership: Leadership;
  readonly #stores: UnderStores;
  readonly #names: StoreNames;
  readonly #secrets: Pick<MountSecrets, "seal" | "open">;
  readonly #onChanged: () => void;
  readonly #self: ClusterLink;
  readonly #hubAccess: MountServiceDependencies["hubAccess"];
  readonly #hubSettings: HubSettings | undefined;
  readonly #vacantNames: MountServiceDependencies["vacantNames"];
  readonly #remoteAccess: RemoteAccess;
  readonly #models: Pick<MountServiceDependencies, "organizations" | "aliases" | "earlier">;
  #relayedBytes = 0;

  constructor(dependencies: MountServiceDependencies) {
    this.#leadership = dependencies.leadership;
    this.#remoteAccess = new RemoteAccess(dependencies.leadership, dependencies.changedSettings);
    this.#models = dependencies;
    this.#stores = dependencies.stores;
    this.#names = dependencies.names;
    this.#vacantNames = dependencies.vacantNames;
    this.#secrets = dependencies.secrets;
    this.#onChanged = dependencies.onChanged;
    this.#self = dependencies.self;
    this.#hubAccess = dependencies.hubAccess;
    this.#hubSettings = dependencies.hubSettings;
  }

  async mount(request: Request<"mount">, context: RequestContext): Promise<Reply<"mount">> {
    if (request.replaces === true) this.#requireReplaceable(request);
    for (;;) {
      const merged = this.#withUnnamed(request);
      const isCurrent = (): boolean => JSON.stringify(this.#withUnnamed(request)) === JSON.stringify(merged);
      try {
        return await this.apply(merged, context.signal, () => context.remainingMs(), isCurrent);
      } catch (error) {
        if (error !== changedMeanwhile) throw error;
      }
    }
  }

  /** A change of a mount keeps the mode and the options that it does not name. An empty value removes an option. */
  #withUnnamed(request: Request<"mount">): Request<"mount"> {
    const mount = this.#leadership.mountOf(parsePath(request.path));
    if (mount?.path !== parsePath(request.path)) return request;
    const isSameStore = mount.uri === this.#names.normalise(request.uri);
    if (request.update === true ? !isSameStore && isDefaultStore(mount) : !isSameStore || !isWorkerStorage(mount))
      return request;
    const options = Object.entries({ ...this.#secrets.open(mount), ...request.options }).filter(
      ([, value]) => value !== "",
    );
    return { ...request, options: Object.fromEntries(options), readOnly: request.readOnly ?? mount.readOnly };
  }

  /** Like `mount`, for this master's own requests, which state all options. */
  async apply(
    request: Request<"mount">,
    signal: AbortSignal,
    remainingMs?: () => number,
    isCurrent?: () => boolean,
  ): Promise<Reply<"mount">> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    const given = request.options ?? {};
    syncPolicy(given);
    verifiesBeforeRead(given);
    refusesChanges(given);
    sharingOf(given);
    originBudget(given);
    const uri = this.#names.normalise(request.uri);
    const updated = request.update === true ? this.#updated(path, uri, given) : undefined;
    const options = await checkArchiveOptions(
      { leadership, stores: this.#stores },
      { path, uri, options: { ...given, ...this.#keptOptions(updated, given) } },
      signal,
    );
    if (isWorkerStorage({ uri })) refuseStoreOptions(options);
    locationOfStore({ uri, options });
    const redacted = this.#names.redact(uri, storeOptions(options));
    const secretOptions = Object.keys(redacted).filter((name) => redacted[name] === "***");
    // Rejects already encrypted values before contacting the store.
    this.#secrets.seal({ path, options, secretOptions });
    const {
      warning: aboutStore,
      needsIndex,
      ...facts
    } = await this.#stores.check(path, { uri, options }, this.#self, signal, remainingMs?.());
    // A store may respond long after the request was cancelled.
    throwIfCancelled(signal);
    const aboutReplaced = await this.#unmountDefaultStore(path, uri);
    const command: Mount = {
      kind: "mount",
      path,
      uri,
      // Encrypt again: the check may have been slow, and the earlier key may have been deleted since.
      options: this.#secrets.seal({ path, options, secretOptions }),
      secretOptions,
      readOnly: request.readOnly === true || updated?.root !== undefined,
      ...facts,
      ...(request.replaces === true || updated !== undefined ? { replaces: true } : {}),
      ...stampOf(request, leadership.proposer.nowMs()),
    };
    const done = await this.#proposals.run(path, () => {
      if (isCurrent?.() === false) throw changedMeanwhile;
      return leadership.proposer.propose(command);
    });
    this.#onChanged();
    const mount = present(leadership.namespace.mountById(done.mountId), `mount ${done.mountId} is in the table`);
    const aboutLayers =
      needsIndex === true ? await this.#index(path, facts.root ?? "", updated === undefined) : undefined;
    const warning = [aboutStore, aboutReplaced, aboutLayers].filter((text) => text !== undefined).join("; ");
    return warning === "" ? mount : { ...mount, warning };
  }

  /**
   * Starts indexing the layers of a root, which workers can do only for a mount that exists. Returns a warning unless
   * that ends at once. A new mount whose layers are refused by then is removed again.
   */
  async #index(path: Path, root: string, isNew: boolean): Promise<string | undefined> {
    const mount = present(this.#leadership.mountOf(path), `${path} is mounted`);
    try {
      await (await this.#stores.of(mount)).list(root, { limit: 1 });
      return undefined;
    } catch (error) {
      if (!isNew || !isHeadpondError(error, "unsupported", "corrupt"))
        return `its ${isNew ? "" : "new "}files cannot be listed yet: ${messageOf(error)}`;
      await this.unmount({ path });
      throw new HeadpondError(error.code, `cannot mount ${mount.uri} at ${path}: ${error.message}`, {
        cause: error,
        retryable: false,
      });
    }
  }

  /** Makes room for `uri` if `path` has a default store of `headpond up`. Returns a warning if that store was in use. */
  async #unmountDefaultStore(path: Path, uri: string): Promise<string | undefined> {
    const mount = this.#leadership.namespace.mounts().find((each) => each.path === path);
    if (mount === undefined || mount.uri === uri || !isDefaultStore(mount)) return undefined;
    const [entries = []] = this.#leadership.namespace.walk(path, 1);
    await this.unmount({ path });
    return entries.length > 0
      ? `this replaces the default store of ${path}, whose files remain in ${mount.uri}`
      : undefined;
  }

  #keptOptions(mount: MountRow | undefined, given: Options): Options {
    const names = optionsKeptByUpdate(mount?.options ?? {}, given);
    if (mount === undefined || names.length === 0) return {};
    return Object.fromEntries(Object.entries(this.#secrets.open(mount)).filter(([name]) => names.includes(name)));
  }

  /** The mount that an update changes. Undefined if the path has none yet. */
  #updated(path: Path, uri: string, options: Options): MountRow | undefined {
    const mount = this.#leadership.mounts().find((each) => each.path === path);
    if (mount === undefined || mount.uri === uri) return mount;
    if (isDefaultStore(mount)) return undefined;
    if (isSameRepository(mount.uri, uri) || showsSameHome(mount, { uri, options })) return mount;
    throw new HeadpondError(
      "already-exists",
      `${path} shows ${mount.uri}, and only a mount's options can change, and its tag or revision: to show ${uri} there, run ${backticked`headpond unmount ${path}`} first, which drops its cached files`,
    );
  }

  #requireReplaceable(request: Request<"mount">): void {
    const mount = this.#leadership.mounts().find(({ path }) => path === request.path);
    const ours = this.#hubSettings;
    const isOfMasters =
      ours !== undefined &&
      hasOwnHubSource(ours) &&
      (ours.tokenFile !== undefined || ours.endpoint !== request.options?.["endpoint"]);
    if (mount !== undefined && isAutomaticHubMount(mount) && isAutomaticHubMount(request) && !isOfMasters) return;
    throw new HeadpondError(
      "already-exists",
      `the options of ${request.path} were set by hand or by the masters' hub.* settings`,
    );
  }

  async authorize(
    request: Request<"authorize">,
    { signal }: Pick<RequestContext, "signal">,
  ): Promise<Reply<"authorize">> {
    const path = parsePath(request.path);
    const mount = this.#leadership.mountOf(path);
    if (mount === undefined) return { notes: {} };
    const { token, to, orMount = false } = request;
    const access = { to, ...defined({ token }) };
    if (!isHubMount(mount)) {
      const ask = async (own: AbortSignal | undefined) =>
        (await (await this.#stores.of(mount)).authorize?.(keyOf(mount, path), access, { signal: own })) ?? {};
      if (!mount.uri.startsWith("headpond://")) return { notes: { ...(await ask(signal)) } };
      const caller = { signal, hasToken: token !== undefined, isStart: orMount && to === "bytes" };
      return { notes: { ...(await this.#remoteAccess.authorize(mount, path, ask, caller)) } };
    }
    const notes = { ...(await this.#hubAccess.authorize(mount, path, { ...access, orMount }, signal)) };
    // Lookups that failed without this caller's token may succeed now.
    if (notes["private"] !== undefined) this.#leadership.sync.forgetAbsent();
    const vacant = request.revision && (await this.#vacantNames.directoryOf(path, request.revision));
    if (vacant) return { notes, vacant };
    return request.withRefs === true
      ? { notes, refs: [...(await this.#hubAccess.refs(mount, path, signal))] }
      : { notes };
  }

  /** Stores without `confirm` are trusted. */
  async confirm({ path: text, etag }: Request<"confirm">, { signal }: RequestContext): Promise<Reply<"confirm">> {
    const path = parsePath(text);
    const mount = this.#leadership.mountOf(path);
    const store = mount === undefined ? undefined : await this.#stores.of(mount);
    if (mount === undefined || store?.confirm === undefined) return { isThere: true };
    return { isThere: await store.confirm(keyOf(mount, path), etag, signal) };
  }

  async signpost(
    { mountId, key, etag, range }: Request<"signpost">,
    { signal }: RequestContext,
  ): Promise<Reply<"signpost">> {
    const mount = this.#leadership.namespace.mountById(mountId);
    const store = mount === undefined ? undefined : await this.#stores.of(mount);
    if (range !== undefined) {
      return store?.usesCallerToken?.(key) === true
        ? { bytes: await this.#relay(store, key, { ...range, etag, signal }) }
        : {};
    }
    const text = await store?.signpost?.(key, etag, signal);
    return text === undefined ? {} : { text };
  }

  /** Reads for a worker, so that a caller's token never leaves this process. */
  async #relay(store: UnderStore, key: string, range: Omit<ReadOptions, "onChunk">): Promise<Uint8Array> {
    const { length } = range;
    if (length > relayedRangeBytesMax)
      throw new HeadpondError("invalid", `cannot relay ${formatBytes(length)} at once`);
    if (this.#relayedBytes + length > relayedBytesMax) {
      throw new HeadpondError("overloaded", "the leader is relaying too many reads from the Hub", {
        details: { retryAfterMs: 100 },
      });
    }
    this.#relayedBytes += length;
    try {
      const bytes = new Uint8Array(length);
      let filledBytes = 0;
      const onChunk = (chunk: Uint8Array): void => {
        bytes.set(chunk, filledBytes);
        filledBytes += chunk.length;
      };
      await store.read(key, { ...range, onChunk });
      return bytes;
    } finally {
      this.#relayedBytes -= length;
    }
  }

  /** Forwards the check to each cluster that is mounted within `path`. */
  async checkChain(request: Request<"checkChain">, context: RequestContext): Promise<Reply<"checkChain">> {
    const leadership = this.#leadership;
    const chain = chainWith(request.passed, this.#self);
    for (const { path, mount } of leadership.mountsWithin(parsePath(request.path))) {
      if (!isClusterUri(mount.uri)) continue;
      // Leave time to reply to the caller.
      const timeoutMs = Math.min(chainTimeoutMs, context.remainingMs() * chainTimePart);
      try {
        const store = await this.#stores.of(mount);
        await store.checkChain?.(keyOf(mount, path), chain, { signal: context.signal, timeoutMs });
      } catch (error) {
        // An unreachable cluster forwards nothing.
        if (isChainError(error)) throw error;
      }
    }
    return this.#self;
  }

  async unmount(request: Request<"unmount">): Promise<Reply<"unmount">> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    const { force = false } = request;
    const { organizations, aliases } = this.#models;
    if (!force) {
      this.#refuseLoss(path);
      this.#refuseLossOfCommit(path);
      await this.#refuseLossOfLinks(path);
    }
    await organizations.record();
    // Any change records the weights of a rejection from an earlier release, while its commit is still retained.
    for (const name of aliases.names.index.near(path))
      if (name.rejected.some(({ weights }) => weights === undefined)) await aliases.names.change(name, (now) => now);
    await leadership.proposer.propose({
      kind: "unmount",
      path,
      force,
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    // The mount was hiding whatever the enclosing mount has at this path.
    const around = leadership.mountOf(path);
    if (around !== undefined) leadership.sync.refreshLater(path, around);
    this.#onChanged();
    return {};
  }

  /** The store has only an empty object for a link that was made through Headpond. */
  async #refuseLossOfLinks(path: Path): Promise<void> {
    const leadership = this.#leadership;
    if (leadership.mountOf(path)?.path !== path) return;
    for (const page of leadership.namespace.walk(path, countedAtOnce)) {
      const link = page.find(({ linkTarget }) => linkTarget !== undefined);
      if (link !== undefined) {
        const loss = `only the masters know where symbolic links such as ${link.path} lead: unmounting ${path} loses that`;
        throw new HeadpondError("not-empty", `${loss}. Remove the links, or force the unmount`);
      }
      await leadership.clock.nextTurn();
    }
  }

  /** Only the caches have an overwritten commit, and an unmount drops it. */
  #refuseLossOfCommit(path: Path): void {
    const { aliases, earlier } = this.#models;
    for (const alias of aliases.near(path)) {
      const { path: directory } = alias.target;
      const commit = this.#leadership.mountOf(directory)?.path === path ? earlier.servedBy(alias) : undefined;
      const contents = commit && earlier.contentsOf(directory, commit);
      if (contents === undefined || contents === earlier.contentsOf(directory)) continue;
      const loss = `${alias.path} serves commit ${commit}, which has been overwritten in ${directory}: unmounting ${path} loses it`;
      throw new HeadpondError("not-empty", `${loss}. Copy the alias's files and move the alias there, or force it`);
    }
  }

  /** The namespace refuses this too; checking here lets the error say what would be lost. */
  #refuseLoss(path: Path): void {
    const mount = this.#leadership.mountOf(path);
    if (mount?.path !== path || !isWorkerStorage(mount)) return;
    // The namespace describes a backlog itself.
    if (this.#leadership.namespace.archives.of(mount.id).bytes > 0) return;
    let files = 0;
    let bytes = 0;
    let rows = 0;
    for (const page of this.#leadership.namespace.walk(path, countedAtOnce)) {
      for (const { kind, sizeBytes } of page) if (kind === "file") [files, bytes] = [files + 1, bytes + sizeBytes];
      rows += page.length;
      if (rows >= countedMax) break;
    }
    if (files === 0) return;
    const least = rows >= countedMax ? "at least " : "";
    const kept = `${path} keeps ${least}${formatCount(files, "file")} (${formatBytes(bytes)})`;
    const archive = this.#leadership.namespace.archives.of(mount.id).size === 0 ? archiveOf(mount) : undefined;
    throw new HeadpondError(
      "not-empty",
      archive === undefined
        ? `${kept} and nothing else does: unmounting loses what is there. Copy what you need, and remove the rest or force it`
        : `${kept}: unmounting leaves only their copies in ${archive}. Remove them, or force it`,
    );
  }
}

/** Refuses options that only apply to mounts with an under store. */
function refuseStoreOptions(options: Options): void {
  const [name] = Object.keys(options).filter(
    (option) =>
      !["verify", "changes", "archive", "archiveBacklog"].includes(option) &&
      !Object.hasOwn(storeOptions(options), option),
  );
  if (name === undefined) return;
  throw new HeadpondError(
    "invalid",
    `${workersUri} has no option ${name}, because it has no under store. Its options are copies, verify, archive and archiveBacklog`,
  );
}
