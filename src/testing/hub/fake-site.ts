/**
 * The fault-free responses of the fake Hub and its CDN: API, files, signed URLs and authorization. Statuses, headers
 * and messages are those observed from the real Hub in 2026.
 */

import type http from "node:http";
import { type FakeContent, hex } from "./fake-content.ts";
import { type FakeCommit, type FakeRepository, type RepositoryKind, treeOf } from "./fake-repository.ts";
import { type BodyFault, sendBody } from "./send-body.ts";

export type Answer = { readonly request: http.IncomingMessage; readonly response: http.ServerResponse };

export type SiteSettings = {
  readonly endpoint: string;
  readonly cdnOrigin: string;
  readonly tokens: { readonly good: string; readonly other: string };
  readonly treePageMax: number;
  readonly signedUrlSeconds: number;
  readonly plainGetBytesMax: number;
  readonly xet: boolean;
};

const plurals = { models: "model", datasets: "dataset", spaces: "space", kernels: "kernel" } as const;
const repositoryRoutes = ["revision", "tree", "refs", "commits", "auth-check", "xet-read-token", "paths-info"];

export class FakeSite {
  readonly #settings: SiteSettings;
  /** A fault for the body that is about to be sent. */
  readonly #faultOf: (answer: Answer) => BodyFault | undefined;
  /** By kind and name: `model org/name`. */
  readonly repositories = new Map<string, FakeRepository>();
  /** Former names, keyed likewise, with the current names. */
  readonly moved = new Map<string, string>();
  /** The CDN's contents, by its own names. */
  readonly contents = new Map<string, FakeContent>();
  #signer = 0;

  constructor(settings: SiteSettings, faultOf: (answer: Answer) => BodyFault | undefined) {
    this.#settings = settings;
    this.#faultOf = faultOf;
  }

  expireSignedUrls(): void {
    this.#signer++;
  }

  async serveHub(answer: Answer): Promise<void> {
    const { request } = answer;
    const { pathname, searchParams } = new URL(request.url ?? "/", this.#settings.endpoint);
    const parts = pathname.slice(1).split("/").map(decodeURIComponent);
    if (parts[0] === "api" && parts[1] === "whoami-v2") {
      if (!this.#isKnown(request)) refuse(answer, 401, undefined, "Invalid username or password.");
      else sendJson(answer, { type: "user", name: "reader", auth: { type: "access_token" } });
      return;
    }
    if (parts[1] === "organizations" && parts[3] === "overview") {
      const name = parts[2] ?? "";
      const exists = [...this.repositories.values()].some((each) => each.name.startsWith(`${name}/`));
      if (exists) sendJson(answer, { name, trustedKernelPublisher: name === "kernels-community" });
      else refuse(answer, 404, undefined, "Sorry, we can't find the page you are looking for.");
      return;
    }
    const isCache = parts[0] === "api" && parts[1] === "resolve-cache";
    const at = isCache ? 2 : parts[0] === "api" ? 1 : 0;
    const plural = parts[at] as keyof typeof plurals;
    const isPlural = Object.hasOwn(plurals, plural);
    if (parts[0] === "api" && !isPlural) {
      refuse(answer, 404, undefined, "Sorry, we can't find the page you are looking for.");
      return;
    }
    const kind = isPlural ? plurals[plural] : "model";
    const first = isPlural ? at + 1 : at;
    const second = parts[first + 1] ?? "resolve";
    const isShort = second === "resolve" || (parts[0] === "api" && repositoryRoutes.includes(second));
    const length = isShort ? 1 : 2;
    const name = parts.slice(first, first + length).join("/");
    const rest = parts.slice(first + length);
    const place = this.#newName(kind, name);
    if (place !== undefined) {
      const raw = (request.url ?? "/").split("/");
      raw.splice(first + 1, length, place);
      // What follows the name may begin at the last part: `/api/models/old?blobs=true`.
      const query = rest.length === 0 && searchParams.size > 0 ? `?${searchParams}` : "";
      answer.response.writeHead(307, { location: raw.join("/") + query }).end();
      return;
    }
    const repository = this.#enter(answer, kind, name);
    if (repository === undefined) return;
    if (isCache) {
      const [sha = "", ...path] = rest;
      await this.#serveCached(answer, repository, sha, path.join("/"));
    } else if (parts[0] === "api") await this.#serveApi(answer, repository, rest, searchParams);
    else if (rest[0] === "resolve") this.#resolve(answer, repository, rest.slice(1));
    else refuse(answer, 404, undefined, "Sorry, we can't find the page you are looking for.");
  }

  /** A repository's current name, if that is not `name`. */
  #newName(kind: RepositoryKind, name: string): string | undefined {
    if (this.repositories.has(`${kind} ${name}`)) return undefined;
    const moved = this.moved.get(`${kind} ${name}`);
    if (moved !== undefined) return moved;
    const same = `${kind} ${name}`.toLowerCase();
    return [...this.repositories].find(([key]) => key.toLowerCase() === same)?.[1].name;
  }

  /** The repository, if the caller may know that it exists. Otherwise the response has been sent. */
  #enter(answer: Answer, kind: RepositoryKind, name: string): FakeRepository | undefined {
    const { authorization } = answer.request.headers;
    if (authorization !== undefined && !this.#isKnown(answer.request)) {
      refuse(answer, 401, undefined, "Invalid credentials in Authorization header");
      return undefined;
    }
    const repository = this.repositories.get(`${kind} ${name}`);
    if (repository !== undefined && (!repository.traits.private || mayRead(repository, answer.request))) {
      return repository;
    }
    if (authorization === undefined) refuse(answer, 401, undefined, "Invalid username or password.");
    else refuse(answer, 404, "RepoNotFound", "Repository not found");
    return undefined;
  }

  #isKnown({ headers }: http.IncomingMessage): boolean {
    return (
      headers.authorization === `Bearer ${this.#settings.tokens.good}` ||
      headers.authorization === `Bearer ${this.#settings.tokens.other}`
    );
  }

  async #serveApi(
    answer: Answer,
    repository: FakeRepository,
    [route = "revision", revision = "main", ...path]: readonly string[],
    query: URLSearchParams,
  ): Promise<void> {
    const { kind, name } = repository;
    if (route === "auth-check") {
      if (passes(answer, repository)) answer.response.writeHead(200).end("OK");
      return;
    }
    if (route === "refs") {
      sendJson(answer, repository.refs(query.get("include_prs") === "1"));
      return;
    }
    const commit = findCommit(answer, repository, revision);
    if (commit === undefined) return;
    const hidesXet = !isOpenTo(repository, answer.request);
    const told = this.#settings.xet ? undefined : { xetHash: undefined };
    if (route === "revision") sendJson(answer, describe(repository, commit, query.get("blobs") === "true"));
    else if (route === "commits") sendJson(answer, history(commit));
    else if (route === "tree") {
      const entries = treeOf(commit, path.join("/"), query.get("recursive") === "true", hidesXet);
      if (entries === undefined) {
        const headers = { "x-repo-commit": commit.id };
        refuse(answer, 404, "EntryNotFound", `${path.join("/")} does not exist on "${revision}"`, headers);
        return;
      }
      const start = Number(query.get("cursor") ?? 0);
      const end = start + Math.min(this.#settings.treePageMax, query.get("expand") === "true" ? 50 : 1000);
      const headers: Record<string, string> = {};
      if (end < entries.length) {
        query.set("cursor", String(end));
        // Absolute, as the Hub has it, whatever host it was asked by.
        const next = new URL(answer.request.url ?? "/", this.#settings.endpoint);
        headers["link"] = `<${next.origin}${next.pathname}?${query}>; rel="next"`;
      }
      sendJson(
        answer,
        entries.slice(start, end).map((entry) => ({ ...entry, ...told })),
        headers,
      );
    } else if (route === "paths-info") {
      const paths = await readPaths(answer.request);
      const all = treeOf(commit, "", true, hidesXet) ?? [];
      sendJson(
        answer,
        all.filter(({ path: known }) => paths.includes(known)).map((entry) => ({ ...entry, ...told })),
      );
    } else if (route === "xet-read-token" && this.#settings.xet) {
      if (!passes(answer, repository)) return;
      const casUrl = `${this.#settings.endpoint}/cas`;
      const accessToken = "xet-token";
      const exp = Math.floor(Date.now() / 1000) + 900;
      const headers = {
        "x-xet-cas-url": casUrl,
        "x-xet-access-token": accessToken,
        "x-xet-token-expiration": String(exp),
      };
      sendJson(answer, { casUrl, accessToken, exp }, headers);
    } else refuse(answer, 404, undefined, `${kind} ${name} has no ${route}`);
  }

  /** `/org/name/resolve/REV/path`: small files lie on the Hub itself, large ones elsewhere. */
  #resolve(answer: Answer, repository: FakeRepository, [first = "main", ...others]: readonly string[]): void {
    // A revision is one part, but some clients do not encode the slashes of these.
    const isLong = first === "refs" && /^(pr|convert)$/.test(others[0] ?? "");
    const revision = isLong ? [first, ...others.splice(0, 2)].join("/") : first;
    const path = others.join("/");
    if (!passes(answer, repository)) return;
    const commit = findCommit(answer, repository, revision);
    if (commit === undefined) return;
    const content = commit.files.get(path);
    const headers: Record<string, string> = { "x-repo-commit": commit.id, "accept-ranges": "bytes" };
    if (content === undefined) {
      refuse(answer, 404, "EntryNotFound", "Entry not found", headers);
      return;
    }
    const { request, response } = answer;
    const encoded = path.split("/").map(encodeURIComponent).join("/");
    if (content.lfs === undefined) {
      const etag = encodeURIComponent(`"${content.gitId}"`);
      const place = `/api/resolve-cache/${repository.kind}s/${repository.name}/${commit.id}/${encoded}`;
      const location = `${place}?${encodeURIComponent(new URL(request.url ?? "/", this.#settings.endpoint).pathname)}=&etag=${etag}`;
      response.writeHead(307, { ...headers, "x-linked-etag": `"${content.gitId}"`, location }).end();
      return;
    }
    const { sha256, xetHash } = content.lfs;
    if (request.headers["if-none-match"] === `"${sha256}"`) {
      response.writeHead(304, headers).end();
      return;
    }
    headers["x-linked-etag"] = `"${sha256}"`;
    headers["x-linked-size"] = String(content.sizeBytes);
    if (this.#settings.xet) {
      headers["x-xet-hash"] = xetHash;
      const token = `${this.#settings.endpoint}/api/${repository.kind}s/${repository.name}/xet-read-token/${commit.id}`;
      headers["link"] =
        `<${token}>; rel="xet-auth", <${this.#settings.endpoint}/cas/v1/reconstructions/${xetHash}>; rel="xet-reconstruction-info"`;
      if (request.headers.accept?.includes("application/vnd.xet-fileinfo+json")) {
        const reconstructionUrl = `${this.#settings.endpoint}/cas/v1/reconstructions/${xetHash}`;
        sendJson(
          answer,
          { hash: xetHash, refreshUrl: token, reconstructionUrl, etag: sha256, size: content.sizeBytes },
          { ...headers, "content-type": "application/vnd.xet-fileinfo+json" },
        );
        return;
      }
    }
    response
      .writeHead(302, { ...headers, "cache-control": "no-store", location: this.#sign(xetHash, path) })
      .end("Found");
  }

  /** A signed CDN URL of a content, which needs no further authentication. */
  #sign(xetHash: string, path: string): string {
    const expires = Math.floor(Date.now() / 1000) + this.#settings.signedUrlSeconds;
    const filename = encodeURIComponent(`inline; filename="${path.split("/").at(-1)}"`);
    const signature = this.#signature(xetHash, String(expires));
    const times = `X-Amz-Expires=${this.#settings.signedUrlSeconds}&Expires=${expires}`;
    return `${this.#settings.cdnOrigin}/xet-bridge-us/${xetHash}?${times}&response-content-disposition=${filename}&Signature=${signature}`;
  }

  #signature(xetHash: string, expires: string): string {
    return hex("sha256", `${this.#signer} ${xetHash} ${expires}`);
  }

  async serveSigned(answer: Answer): Promise<void> {
    const { pathname, searchParams } = new URL(answer.request.url ?? "/", this.#settings.cdnOrigin);
    const xetHash = pathname.split("/").at(-1) ?? "";
    const expires = searchParams.get("Expires") ?? "0";
    const content = this.contents.get(xetHash);
    const isSigned = searchParams.get("Signature") === this.#signature(xetHash, expires);
    if (content === undefined || !isSigned || Number(expires) * 1000 <= Date.now()) {
      answer.response
        .writeHead(403, { "content-type": "application/xml" })
        .end("<Error><Code>AccessDenied</Code></Error>");
      return;
    }
    await this.#sendFile(answer, "cdn", content, { etag: `"${xetHash}"` });
  }

  async #serveCached(answer: Answer, repository: FakeRepository, sha: string, path: string): Promise<void> {
    if (!passes(answer, repository)) return;
    const content = repository.find(sha)?.files.get(path);
    if (content === undefined) refuse(answer, 404, "EntryNotFound", "Entry not found", { "x-repo-commit": sha });
    else await this.#sendFile(answer, "hub", content, { etag: `"${content.gitId}"`, "x-repo-commit": sha });
  }

  async #sendFile(
    answer: Answer,
    server: "hub" | "cdn",
    content: FakeContent,
    headers: Readonly<Record<string, string>>,
  ): Promise<void> {
    const fault = answer.request.method === "HEAD" ? undefined : this.#faultOf(answer);
    const { plainGetBytesMax } = this.#settings;
    await sendBody({ ...answer, content, headers, fault, packsText: server === "hub", plainGetBytesMax });
  }
}

function mayRead({ readers }: FakeRepository, { headers }: http.IncomingMessage): boolean {
  return readers.has((headers.authorization ?? "").replace(/^Bearer /, ""));
}

/** Whether the caller may read files. */
function isOpenTo(repository: FakeRepository, request: http.IncomingMessage): boolean {
  return repository.traits.gated === false || mayRead(repository, request);
}

/** Like `isOpenTo`, and sends the refusal if access is denied. */
function passes(answer: Answer, repository: FakeRepository): boolean {
  if (isOpenTo(repository, answer.request)) return true;
  const { kind, name } = repository;
  const isLoggedIn = answer.request.headers.authorization !== undefined;
  const remedy = isLoggedIn
    ? "and you are not in the authorized list. Ask for access"
    : "You must have access to it and be authenticated";
  refuse(answer, isLoggedIn ? 403 : 401, "GatedRepo", `Access to ${kind} ${name} is restricted. ${remedy}.`);
  return false;
}

function findCommit(answer: Answer, repository: FakeRepository, revision: string): FakeCommit | undefined {
  const commit = repository.find(revision);
  if (commit === undefined) refuse(answer, 404, "RevisionNotFound", `Invalid rev id: ${revision}`);
  return commit;
}

function describe({ kind, name, traits }: FakeRepository, commit: FakeCommit, withBlobs: boolean): unknown {
  const { license, gated } = traits;
  return {
    _id: hex("sha1", `${kind} ${name}`).slice(0, 24),
    id: name,
    ...(kind === "model" ? { modelId: name } : {}),
    author: name.split("/")[0],
    sha: commit.id,
    private: traits.private,
    gated,
    disabled: false,
    createdAt: new Date(Date.UTC(2026, 0, 1)).toISOString(),
    lastModified: new Date(commit.dateMs).toISOString(),
    downloads: 0,
    likes: 0,
    ...(traits.tags.includes("transformers") ? { pipeline_tag: "text-generation", library_name: "transformers" } : {}),
    tags: [...traits.tags, ...(license === undefined ? [] : [`license:${license}`]), "region:us"],
    ...(license === undefined ? {} : { cardData: { license } }),
    siblings: [...commit.files].map(([rfilename, { sizeBytes: size, gitId: blobId, lfs }]) => {
      if (!withBlobs) return { rfilename };
      if (lfs === undefined) return { rfilename, size, blobId };
      return { rfilename, size, blobId, lfs: { sha256: lfs.sha256, size, pointerSize: lfs.pointerSize } };
    }),
  };
}

function history(commit: FakeCommit): readonly unknown[] {
  const commits: unknown[] = [];
  for (let each: FakeCommit | undefined = commit; each !== undefined; each = each.parent) {
    commits.push({
      id: each.id,
      title: each.title,
      message: "",
      date: new Date(each.dateMs).toISOString(),
      authors: [],
    });
  }
  return commits;
}

/** Python's client sends a form, that for JavaScript JSON. */
async function readPaths(request: http.IncomingMessage): Promise<readonly string[]> {
  const parts: Buffer[] = [];
  for await (const part of request as AsyncIterable<Buffer>) parts.push(part);
  const text = Buffer.concat(parts).toString();
  if (!request.headers["content-type"]?.includes("json")) return new URLSearchParams(text).getAll("paths");
  return (JSON.parse(text) as { readonly paths: readonly string[] }).paths;
}

function sendJson({ response }: Answer, value: unknown, headers: Readonly<Record<string, string>> = {}): void {
  response.writeHead(200, { "content-type": "application/json; charset=utf-8", ...headers }).end(JSON.stringify(value));
}

export function refuse(
  { response }: Answer,
  status: number,
  code: string | undefined,
  message: string,
  headers: Readonly<Record<string, string>> = {},
): void {
  const told = { "x-error-message": message, ...(code === undefined ? {} : { "x-error-code": code }) };
  const all = { "content-type": "application/json; charset=utf-8", ...told, ...headers };
  response.writeHead(status, all).end(JSON.stringify({ error: message }));
}
