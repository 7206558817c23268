/** RPC handlers that list, add, remove and test webhooks, and that run refreshes forwarded by standbys. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { HookStatus, NewHook } from "../../rpc/hook-schemas.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import { type Leadership, stampOf } from "../leader/leadership.ts";
import { type Hook, type HookStore, hookPrefix, hooksMax, type IncomingHook, shownUrl } from "./hook-store.ts";
import type { OutgoingHooks } from "./outgoing.ts";
import type { StoreRefresh } from "./store-refresh.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type HookServiceDependencies = {
  readonly store: HookStore;
  readonly leadership: Leadership;
  readonly outgoing: OutgoingHooks;
  readonly storeRefresh: StoreRefresh;
  /** Throws `invalid` for a malformed pattern. */
  readonly beforeReadySubscription: () => Promise<void>;
  readonly checkPattern: (text: string) => void;
};

export class HookService {
  readonly #deps: HookServiceDependencies;

  constructor(dependencies: HookServiceDependencies) {
    this.#deps = dependencies;
  }

  list(): Reply<"hooks"> {
    return { hooks: [...this.#deps.store.all()].map(([name, hook]) => this.#status(name, hook)) };
  }

  /** Idempotent for an identical webhook, because a request may be retried. */
  async set(request: Request<"setHook">): Promise<Reply<"setHook">> {
    const { store, leadership, outgoing } = this.#deps;
    const { name } = request;
    const before = store.get(name);
    const hook = request.hook === undefined ? undefined : this.#hook(name, request.hook);
    const value = hook === undefined ? null : JSON.stringify(hook);
    if (before !== undefined && hook !== undefined) {
      if (this.#opened(name, before) === this.#opened(name, hook)) return {};
      throw new HeadpondError("already-exists", `there is a webhook ${name}: remove it first (headpond hooks rm)`);
    }
    if (before === undefined && hook === undefined) throw notThere(name);
    if (hook !== undefined && store.all().size >= hooksMax) {
      throw new HeadpondError("overloaded", `there are ${hooksMax} webhooks already`);
    }
    // A master that crashed while removing a webhook of this name may have left messages behind.
    if (hook?.direction === "out") await outgoing.end(name);
    if (hook?.direction === "out" && hook.on.includes("ready")) await this.#deps.beforeReadySubscription();
    const { proposer } = leadership;
    await proposer.propose({
      kind: "set-setting",
      key: `${hookPrefix}${name}`,
      value,
      ...stampOf(request, proposer.nowMs()),
    });
    if (before?.direction === "out") await outgoing.end(name);
    return {};
  }

  async test({ name }: Request<"testHook">): Promise<Reply<"testHook">> {
    const { store, outgoing, leadership } = this.#deps;
    const hook = store.get(name);
    if (hook === undefined) throw notThere(name);
    if (hook.direction === "out") return outgoing.test(name, hook);
    const mounts = leadership.mountsWithin(hook.path);
    if (mounts.length === 0) return { ok: false, message: `no under store is mounted at or below ${hook.path}` };
    await this.#deps.storeRefresh.refresh(mounts.map(({ path }) => ({ path, isTree: false })));
    const stores = mounts.map(({ mount }) => mount.uri).join(", ");
    const idleNote = this.#deps.storeRefresh.lastEventMs(name) !== undefined ? "" : ", from which nothing has come yet";
    return { ok: true, message: `looks at ${stores}${idleNote}` };
  }

  async lookAtStores({ hook, looks }: Request<"lookAtStores">): Promise<Reply<"lookAtStores">> {
    await this.#deps.storeRefresh.refresh(looks, hook);
    return {};
  }

  /** The webhook with its secret decrypted, for comparison. */
  #opened(name: string, hook: Hook): string {
    const { sealed } = hook;
    return JSON.stringify(sealed === undefined ? hook : { ...hook, sealed: this.#deps.store.open(name, { sealed }) });
  }

  #hook(name: string, made: NewHook): Hook {
    const { store, checkPattern } = this.#deps;
    if (made.direction === "in") return incomingHook(name, made, store);
    const { url, secret, on, match, format = "json" } = made;
    if (match !== undefined) checkPattern(match);
    const shown = shownUrl(url);
    const sealed = store.seal(name, JSON.stringify({ url, secret }));
    return { direction: "out", sealed, shownUrl: shown, on, ...defined({ match }), format };
  }

  #status(name: string, hook: Hook): HookStatus {
    if (hook.direction === "in") {
      const { kind, path, direction } = hook;
      const lastMs = this.#deps.storeRefresh.lastEventMs(name);
      const last = lastMs === undefined ? {} : { lastMs, last: "ok" };
      return { name, direction, state: lastMs === undefined ? "idle" : "ok", kind, path, ...last };
    }
    const { direction, shownUrl: url, on, match, format } = hook;
    const delivery = this.#deps.outgoing.delivery(name);
    const last = delivery?.state;
    const states = { taken: "ok", failed: "failing", gone: "gone" } as const;
    return {
      name,
      direction,
      state: last === undefined ? "idle" : states[last.state],
      url,
      on: [...on],
      ...defined({ match }),
      format,
      waiting: delivery?.waiting ?? 0,
      givenUp: last?.givenUp ?? 0,
      ...(last === undefined ? {} : { lastMs: last.atMs, last: last.answer }),
    };
  }
}

function incomingHook(
  name: string,
  { path: text, kind, hash, secret, account }: Extract<NewHook, { direction: "in" }>,
  store: HookStore,
): IncomingHook {
  const path: Path = parsePath(text);
  // Only a sender that signs needs the master to store the secret itself.
  if ((hash === undefined) === (secret === undefined) || (secret !== undefined && kind !== "generic")) {
    const wanted = kind === "generic" ? "either the hash of its secret or the secret" : "the hash of its secret";
    throw new HeadpondError("invalid", `webhook ${name}: kind ${kind} requires ${wanted}`);
  }
  if (account !== undefined && kind !== "gcs") {
    throw new HeadpondError("invalid", `webhook ${name}: an account is valid only for kind gcs`);
  }
  return {
    direction: "in",
    path,
    kind,
    ...defined({ hash }),
    ...(secret === undefined ? {} : { sealed: store.seal(name, secret) }),
    ...defined({ account }),
  };
}

function notThere(name: string): HeadpondError {
  return new HeadpondError("not-found", `there is no webhook ${name}: see headpond hooks ls`);
}
