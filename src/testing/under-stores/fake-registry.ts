/**
 * An OCI registry in this process, with a token service and blob storage on ports of their own. It serves what a test
 * has pushed. With an upstream it is a proxy, which adds logins and signed redirects to a real registry.
 */

import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream";
import { defined } from "../../base/defined.ts";
import { digestHex } from "../../io/hash/hash.ts";

type ServerName = "registry" | "tokens" | "storage";
type Content = Uint8Array | string;

type RegistryRequest = {
  readonly server: ServerName;
  readonly method: string;
  readonly url: URL;
  readonly headers: http.IncomingHttpHeaders;
  readonly body: string;
};

const manifestType = "application/vnd.oci.image.manifest.v1+json";
const service = "fake registry";

export function digestOf(content: Content): string {
  return `sha256:${digestHex("sha256", content)}`;
}

/** A layer as `oras push` describes a file. */
export function orasLayer(name: string, content: Content): Record<string, unknown> {
  return {
    mediaType: "application/vnd.oci.image.layer.v1.tar",
    digest: digestOf(content),
    size: Buffer.byteLength(content),
    annotations: { "org.opencontainers.image.title": name },
  };
}

export class FakeRegistry {
  login: "none" | "basic" | "bearer" = "none";
  /** The password of `user`, and the refresh token. Undefined: anonymous clients get tokens. */
  password: string | undefined;
  /** Whether blobs redirect to signed URLs. */
  redirects = false;
  /** Like a pull-through cache that lacks its blobs. */
  ignoresRanges = false;
  user = "ci";
  /** The response to an expired signed URL. */
  expiredStatus = 403;
  /** Sees each request first. Returns true if it has responded. */
  intercept: (request: RegistryRequest, response: http.ServerResponse) => boolean = () => false;
  readonly requests: RegistryRequest[] = [];
  /** The sum of the lengths of all blob responses. */
  blobBytes = 0;
  /** By `REPOSITORY/manifests/VERSION` and `REPOSITORY/blobs/DIGEST`. */
  readonly contents = new Map<string, Uint8Array>();
  readonly #upstream: string | undefined;
  readonly #servers: Readonly<Record<ServerName, http.Server>>;
  /** Tokens and signatures of earlier generations have expired. */
  #generation = 0;

  private constructor(upstream: string | undefined) {
    this.#upstream = upstream;
    this.#servers = {
      registry: this.#createServer("registry"),
      tokens: this.#createServer("tokens"),
      storage: this.#createServer("storage"),
    };
  }

  /** `upstream` is `host:port`. */
  static async start(upstream?: string): Promise<FakeRegistry> {
    const registry = new FakeRegistry(upstream);
    await Promise.all(
      Object.values(registry.#servers).map((server) => once(server.listen(0, "127.0.0.1"), "listening")),
    );
    return registry;
  }

  /** `host:port`. */
  host(server: ServerName = "registry"): string {
    return `127.0.0.1:${(this.#servers[server].address() as AddressInfo).port}`;
  }

  /** Pushes to `REPOSITORY:TAG` as `oras` does. Returns the manifest's digest. */
  push(name: string, files: Readonly<Record<string, Content>>): string {
    for (const content of Object.values(files))
      this.contents.set(`${name.split(":")[0]}/blobs/${digestOf(content)}`, bytesOf(content));
    return this.pushManifest(name, {
      layers: Object.entries(files).map(([path, content]) => orasLayer(path, content)),
    });
  }

  pushManifest(name: string, fields: Readonly<Record<string, unknown>>): string {
    const [repository, tag] = name.split(":");
    const bytes = bytesOf(JSON.stringify({ schemaVersion: 2, ...fields }));
    for (const version of [tag, digestOf(bytes)]) this.contents.set(`${repository}/manifests/${version}`, bytes);
    return digestOf(bytes);
  }

  /** Invalidates all tokens and signed URLs. */
  expire(): void {
    this.#generation++;
  }

  /** The GET requests to a server whose path contains `part`. */
  gets(server: ServerName, part = ""): RegistryRequest[] {
    return this.requests.filter(
      (each) => each.server === server && each.method === "GET" && each.url.pathname.includes(part),
    );
  }

  close(): void {
    for (const server of Object.values(this.#servers)) server.close().closeAllConnections();
  }

  #createServer(server: ServerName): http.Server {
    return http.createServer((incoming, response) => {
      const chunks: Buffer[] = [];
      incoming.on("data", (chunk: Buffer) => chunks.push(chunk));
      incoming.on("end", () => {
        const { method = "", headers } = incoming;
        const url = new URL(incoming.url ?? "/", "http://fake.invalid");
        const request = { server, method, url, headers, body: Buffer.concat(chunks).toString() };
        this.requests.push(request);
        if (this.intercept(request, response)) return;
        if (server === "registry") this.#serveRegistry(request, response);
        else if (server === "tokens") this.#serveToken(request, response);
        else this.#serveStorage(request, response);
      });
    });
  }

  #serveRegistry(request: RegistryRequest, response: http.ServerResponse): void {
    const { url, headers } = request;
    const [, repository, kind] = /^\/v2\/(.+)\/(manifests|blobs|tags)\/[^/]+$/.exec(url.pathname) ?? [];
    const scope = `repository:${repository}:pull`;
    const isStored = this.#upstream !== undefined || this.contents.has(url.pathname.slice("/v2/".length));
    if (this.login === "basic" && headers.authorization !== this.#basic()) {
      sendError(response.setHeader("www-authenticate", `Basic realm="${service}"`), 401, "UNAUTHORIZED");
    } else if (this.login === "bearer" && headers.authorization !== `Bearer ${this.#generation}/${scope}`) {
      const challenge = `Bearer realm="http://${this.host("tokens")}/token",service="${service}",scope="${scope}"`;
      sendError(response.setHeader("www-authenticate", challenge), 401, "UNAUTHORIZED");
    } else if (kind === "blobs" && this.redirects && isStored) {
      const location = `http://${this.host("storage")}${url.pathname}?signature=${this.#generation}`;
      response.writeHead(307, { location }).end();
    } else this.#serveContent(request, response);
  }

  #serveToken({ method, url, headers, body }: RegistryRequest, response: http.ServerResponse): void {
    const isOAuth = method === "POST";
    const form = isOAuth ? new URLSearchParams(body) : url.searchParams;
    const isKnown = isOAuth
      ? form.get("grant_type") === "refresh_token" && form.get("refresh_token") === this.password
      : this.password === undefined || headers.authorization === this.#basic();
    const token = `${this.#generation}/${form.get("scope")}`;
    if (!isKnown || form.get("service") !== service) sendError(response, 401, "UNAUTHORIZED");
    else response.end(JSON.stringify({ [isOAuth ? "access_token" : "token"]: token, expires_in: 300 }));
  }

  /** Like S3, it refuses a second kind of authentication, and any method but the signed one. */
  #serveStorage(request: RegistryRequest, response: http.ServerResponse): void {
    const { method, url, headers } = request;
    if (headers.authorization !== undefined || method !== "GET") response.writeHead(400).end();
    else if (url.searchParams.get("signature") === String(this.#generation)) this.#serveContent(request, response);
    else response.writeHead(this.expiredStatus).end();
  }

  #serveContent(request: RegistryRequest, response: http.ServerResponse): void {
    const { url, headers } = request;
    const bytes = this.contents.get(url.pathname.slice("/v2/".length));
    if (this.#upstream !== undefined) this.#forward(request, response);
    else if (url.pathname.endsWith("/tags/list")) this.#serveTags(url, response);
    else if (url.pathname.includes("/blobs/")) this.#serveRange(bytes, headers.range ?? "", response);
    else if (bytes === undefined || !headers.accept?.includes(manifestType))
      sendError(response, 404, "MANIFEST_UNKNOWN");
    else
      response.writeHead(200, { "docker-content-digest": digestOf(bytes), "content-length": bytes.length }).end(bytes);
  }

  /** Two on each page. */
  #serveTags({ pathname, searchParams }: URL, response: http.ServerResponse): void {
    const prefix = pathname.slice("/v2/".length).replace("tags/list", "manifests/");
    const all = [...this.contents.keys()].flatMap((key) =>
      key.startsWith(prefix) && !key.includes(":") ? key.slice(prefix.length) : [],
    );
    const rest = all.sort().filter((tag) => tag > (searchParams.get("last") ?? ""));
    if (rest.length > 2) response.setHeader("link", `<${pathname}?last=${rest[1]}>; rel="next"`);
    response.end(JSON.stringify({ tags: rest.slice(0, 2) }));
  }

  /** Only closed ranges. */
  #serveRange(bytes: Uint8Array | undefined, range: string, response: http.ServerResponse): void {
    const [first = Number.POSITIVE_INFINITY, last = 0] = /^bytes=(\d+)-(\d+)$/.exec(range)?.slice(1).map(Number) ?? [];
    if (bytes === undefined) sendError(response, 404, "BLOB_UNKNOWN");
    else if (this.ignoresRanges) {
      this.blobBytes += bytes.length;
      response.end(bytes);
    } else if (first >= bytes.length) sendError(response, 416, "RANGE_INVALID");
    else {
      const part = bytes.subarray(first, last + 1);
      this.blobBytes += part.length;
      const covered = `bytes ${first}-${first + part.length - 1}/${bytes.length}`;
      response.writeHead(206, { "content-range": covered, "content-length": part.length }).end(part);
    }
  }

  #forward({ method, url, headers: { accept, range } }: RegistryRequest, response: http.ServerResponse): void {
    const options = { method, headers: defined({ accept, range }), agent: false };
    const outgoing = http.request(`http://${this.#upstream}${url.pathname}`, options, (reply) => {
      if (response.destroyed) return void reply.destroy();
      if (url.pathname.includes("/blobs/")) reply.on("data", (chunk: Buffer) => (this.blobBytes += chunk.length));
      pipeline(reply, response.writeHead(reply.statusCode ?? 502, reply.headers), () => {});
    });
    outgoing.on("error", () => response.destroy()).end();
  }

  #basic(): string {
    return `Basic ${btoa(`${this.user}:${this.password}`)}`;
  }
}

function bytesOf(content: Content): Uint8Array {
  return typeof content === "string" ? Buffer.from(content) : content;
}

function sendError(response: http.ServerResponse, status: number, code: string): void {
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify({ errors: [{ code }] }));
}
