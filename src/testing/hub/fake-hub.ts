/**
 * A Hugging Face Hub for tests, on two ports of loopback: the Hub, and the CDN that it sends readers of large files to. It answers as the real
 * one did in 2026, faults included: rights, redirects, moved names, pages, signed URLs that expire, rate limits that run out.
 *
 *     const hub = await startFakeHub();
 *     const commit = hub.addCommit("org/name", { "config.json": "{}", "model.safetensors": bytes });
 *     // HF_ENDPOINT=hub.endpoint, HF_TOKEN=hub.tokens.good
 *
 * Left out: uploads, search, Git, web pages, and the servers of Xet, which only their own clients need: those want `hub.xet = false`.
 */

import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import type { FakeFile } from "./fake-content.ts";
import { FakeRepository, type RepositoryKind, type RepositoryTraits } from "./fake-repository.ts";
import { type Answer, FakeSite, refuse } from "./fake-site.ts";
import { RateBudget } from "./rate-budget.ts";
import type { BodyFault } from "./send-body.ts";

export type HubFault =
  /** An immediate response that replaces the requested one. */
  | {
      readonly kind: "status";
      readonly status: number;
      readonly headers?: Readonly<Record<string, string>>;
      readonly body?: string;
    }
  /** Takes the request, never answers. */
  | { readonly kind: "silence" }
  /** Responds 429 for the given seconds, as for an exhausted quota. */
  | { readonly kind: "throttled"; readonly seconds: number }
  /** 402: the account has used up what it may download. */
  | { readonly kind: "egress-limit" }
  | BodyFault;

/** Selects the requests that match all given fields. */
export type RequestFilter = {
  readonly server?: "hub" | "cdn";
  readonly method?: string;
  /** A part of path and query. A file's name is in the query of its signed URL. */
  readonly path?: string | RegExp;
};

export type HubRequest = {
  readonly server: "hub" | "cdn";
  readonly method: string;
  /** Path and query as received. */
  readonly path: string;
  readonly headers: http.IncomingHttpHeaders;
  /** 0: not answered yet. */
  readonly status: number;
};

export type CommitOptions = {
  readonly kind?: RepositoryKind;
  /** `main`, or whatever a client may give as revision: `refs/pr/1`. */
  readonly branch?: string;
  readonly title?: string;
};

export async function startFakeHub(): Promise<FakeHub> {
  const hub = new FakeHub();
  await hub.listen();
  return hub;
}

export class FakeHub {
  /** Every request, in order of arrival. */
  readonly requests: HubRequest[] = [];
  /** Bytes of all finished responses, with their headers. */
  sentBytes = 0;
  readonly budget = new RateBudget();
  /** `good` may read what is gated or private, `other` is known but may not, `invalid` is no token of the Hub's. */
  readonly tokens = { good: "hf_goodtoken", other: "hf_othertoken", invalid: "hf_invalidtoken" } as const;
  /** Entries of a page of a tree. */
  treePageMax = 1000;
  signedUrlSeconds = 3600;
  /** Of a larger file, a GET without `Range` is refused. */
  plainGetBytesMax = 50e9;
  /** Whether clients are told of Xet. */
  xet = true;
  readonly #site = new FakeSite(this, (answer) => this.#bodyFault(answer));
  readonly #faults: { readonly fault: HubFault; readonly filter: RequestFilter; left: number }[] = [];
  readonly #holds = new Set<{ readonly filter: RequestFilter; readonly over: Promise<void> }>();
  readonly #arrivals = new Set<{ readonly filter: RequestFilter; readonly resolve: (request: HubRequest) => void }>();
  readonly #hub = this.#server("hub");
  readonly #cdn = this.#server("cdn");
  #ports: readonly [number, number] = [0, 0];

  /** The value for `HF_ENDPOINT`. */
  get endpoint(): string {
    return `http://127.0.0.1:${this.#ports[0]}`;
  }

  get cdnOrigin(): string {
    return `http://127.0.0.1:${this.#ports[1]}`;
  }

  /**
   * Commits files on top of the branch; `null` removes a file. Creates a missing repository or branch. Returns the
   * commit's id.
   */
  addCommit(
    name: string,
    files: Readonly<Record<string, FakeFile | null>>,
    { kind = "model", branch = "main", title = "a commit" }: CommitOptions = {},
  ): string {
    const key = `${kind} ${name}`;
    const repository = this.#site.repositories.get(key) ?? new FakeRepository(kind, name, [this.tokens.good]);
    this.#site.repositories.set(key, repository);
    const id = repository.commit(files, branch, title);
    for (const content of repository.find(id)?.files.values() ?? []) {
      if (content.lfs !== undefined) this.#site.contents.set(content.lfs.xetHash, content);
    }
    return id;
  }

  /** Changes the given traits: gated, private, licence and tags. */
  setTraits(name: string, traits: Partial<RepositoryTraits>, kind: RepositoryKind = "model"): void {
    const repository = this.#repository(name, kind);
    repository.traits = { ...repository.traits, ...traits };
  }

  /** Sets the tokens that may read a gated or private repository. Initially `tokens.good`. */
  setReaders(name: string, tokens: readonly string[], kind: RepositoryKind = "model"): void {
    const { readers } = this.#repository(name, kind);
    readers.clear();
    for (const token of tokens) readers.add(token);
  }

  addTag(name: string, tag: string, commit: string, kind: RepositoryKind = "model"): void {
    this.#repository(name, kind).setRef(tag, commit, true);
  }

  /** Moves a branch, also back. */
  setBranch(name: string, branch: string, commit: string, kind: RepositoryKind = "model"): void {
    this.#repository(name, kind).setRef(branch, commit, false);
  }

  deleteRef(name: string, ref: string, kind: RepositoryKind = "model"): void {
    this.#repository(name, kind).deleteRef(ref);
  }

  /** The old name redirects to the new one. This also models old names without an organisation, such as `gpt2`. */
  rename(from: string, to: string, kind: RepositoryKind = "model"): void {
    const repository = this.#repository(from, kind);
    this.#site.repositories.delete(`${kind} ${from}`);
    repository.name = to;
    this.#site.repositories.set(`${kind} ${to}`, repository);
    this.addAlias(from, to, kind);
  }

  addAlias(from: string, to: string, kind: RepositoryKind = "model"): void {
    this.#site.moved.set(`${kind} ${from}`, to);
  }

  deleteRepository(name: string, kind: RepositoryKind = "model"): void {
    this.#site.repositories.delete(`${kind} ${name}`);
  }

  /** Harms the next `times` requests that fit; faults of bodies wait for a request that gets the bytes of a file. */
  inject(fault: HubFault, filter: RequestFilter = {}, times = 1): void {
    this.#faults.push({ fault, filter, left: times });
  }

  clearFaults(): void {
    this.#faults.length = 0;
  }

  /** Requests that fit wait until the returned function is called. */
  hold(filter: RequestFilter = {}): () => void {
    const { promise, resolve } = Promise.withResolvers<void>();
    const hold = { filter, over: promise };
    this.#holds.add(hold);
    return () => {
      this.#holds.delete(hold);
      resolve();
    };
  }

  /** Resolves with the next matching request. */
  arrival(filter: RequestFilter = {}): Promise<HubRequest> {
    return new Promise((resolve) => this.#arrivals.add({ filter, resolve }));
  }

  /** The requests so far that fit. */
  requestsOf(filter: RequestFilter): readonly HubRequest[] {
    return this.requests.filter((request) => fits(request, filter));
  }

  /** Invalidates all signed URLs that were issued. */
  expireSignedUrls(): void {
    this.#site.expireSignedUrls();
  }

  /** Stops responding on both ports, until the returned function is called. */
  async away(): Promise<() => Promise<void>> {
    await this.close();
    return () => this.listen();
  }

  /** On the ports that it had, if it had some. */
  async listen(): Promise<void> {
    const listening = [this.#hub, this.#cdn].map(async (server, i) => {
      server.listen(this.#ports[i], "127.0.0.1");
      await once(server, "listening");
      return (server.address() as AddressInfo).port;
    });
    this.#ports = (await Promise.all(listening)) as [number, number];
  }

  async close(): Promise<void> {
    const open = [this.#hub, this.#cdn].filter((server) => server.listening);
    const closing = open.map(async (server) => {
      const closed = once(server, "close");
      server.close();
      server.closeAllConnections();
      await closed;
    });
    await Promise.all(closing);
  }

  #repository(name: string, kind: RepositoryKind): FakeRepository {
    const repository = this.#site.repositories.get(`${kind} ${name}`);
    if (repository === undefined) throw new Error(`the fake Hub has no ${kind} ${name}`);
    return repository;
  }

  #server(server: "hub" | "cdn"): http.Server {
    return http.createServer((request, response) => {
      response.on("error", () => {});
      const { socket } = request;
      const before = socket.bytesWritten;
      response.once("close", () => {
        this.sentBytes += socket.bytesWritten - before;
      });
      this.#serve(server, { request, response }).catch((error: unknown) => {
        if (response.headersSent) response.destroy();
        else response.writeHead(500).end(String(error));
      });
    });
  }

  async #serve(server: "hub" | "cdn", answer: Answer): Promise<void> {
    const { request, response } = answer;
    const { method = "GET", url = "/", headers } = request;
    const entry = { server, method, path: url, headers, status: 0 };
    response.on("close", () => (entry.status = response.headersSent ? response.statusCode : 0));
    this.requests.push(entry);
    for (const arrival of this.#arrivals) {
      if (!fits(entry, arrival.filter)) continue;
      this.#arrivals.delete(arrival);
      arrival.resolve(entry);
    }
    for (const { filter, over } of this.#holds) if (fits(entry, filter)) await over;
    const fault = this.#take(entry, (kind) => !isBodyFault(kind));
    if (fault?.kind === "silence") return;
    if (server === "hub") {
      const isFile = /\/resolve(-cache)?\//.test(url);
      const caller = headers.authorization ?? "anonymous";
      const { ok, headers: limits } = this.budget.take(isFile ? "resolvers" : "api", caller);
      for (const [name, value] of Object.entries(limits)) response.setHeader(name, value);
      if (!ok) {
        refuse(answer, 429, undefined, "We had to rate limit you. Retry later or log in.");
        return;
      }
    }
    if (fault?.kind === "status") response.writeHead(fault.status, fault.headers).end(fault.body);
    else if (fault?.kind === "throttled") {
      response.setHeader("ratelimit", `"api";r=0;t=${fault.seconds}`);
      refuse(answer, 429, undefined, "We had to rate limit you. Retry later or log in.");
    } else if (fault?.kind === "egress-limit") {
      refuse(answer, 402, "EgressLimitReached", "You have reached the download limit of your plan.");
    } else if (server === "cdn") await this.#site.serveSigned(answer);
    else await this.#site.serveHub(answer);
  }

  #bodyFault({ request }: Answer): BodyFault | undefined {
    const entry = this.requests.find((each) => each.headers === request.headers);
    return entry && (this.#take(entry, isBodyFault) as BodyFault | undefined);
  }

  #take(request: HubRequest, isWanted: (kind: HubFault["kind"]) => boolean): HubFault | undefined {
    const index = this.#faults.findIndex(({ fault, filter }) => isWanted(fault.kind) && fits(request, filter));
    const found = this.#faults[index];
    if (found === undefined) return undefined;
    found.left--;
    if (found.left === 0) this.#faults.splice(index, 1);
    return found.fault;
  }
}

function fits(request: HubRequest, { server, method, path }: RequestFilter): boolean {
  if (server !== undefined && server !== request.server) return false;
  if (method !== undefined && method !== request.method) return false;
  if (path === undefined) return true;
  return typeof path === "string" ? request.path.includes(path) : path.test(request.path);
}

function isBodyFault(kind: HubFault["kind"]): boolean {
  return kind === "cut" || kind === "stall" || kind === "corrupt" || kind === "ignore-range" || kind === "wrong-range";
}
