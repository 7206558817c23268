/** Parses `oci://REGISTRY/REPOSITORY[:TAG|@DIGEST]`, with the names that the OCI distribution specification allows. */

import { HeadpondError } from "../../base/errors.ts";
import { secretsInUri, shownUri } from "../scheme.ts";

export type OciReference = {
  /** `host[:port]` in lower case. */
  readonly registry: string;
  readonly repository: string;
  /** A tag, a digest, or a pattern of tags with one `*`. */
  readonly version: string;
};

const dockerHub = "docker.io";
const dockerHubApi = "registry-1.docker.io";
const repositoryCharactersMax = 255;
const registryPattern = /^(?:[a-z0-9][a-z0-9._-]*|\[[0-9a-f:]+\])(?::\d{1,5})?$/;
const componentPattern = /^[a-z0-9]+(?:(?:\.|__?|-+)[a-z0-9]+)*$/;
const tagPattern = /^\w[\w.-]{0,127}$/;

export function isTag(text: string): boolean {
  return tagPattern.test(text);
}

export function isDigest(text: string): boolean {
  return /^sha256:[0-9a-f]{64}$/.test(text);
}

/** Throws `invalid`. As in container runtimes, the default tag is `latest`, and a digest overrides a tag. */
export function parseReference(uri: string): OciReference {
  const invalid = (why: string): HeadpondError => new HeadpondError("invalid", `${shownUri(uri)}: ${why}`);
  const [, host = "", repository = "", tag = "latest", digest] =
    /^oci:\/\/([^/]*)\/([^:@]*?)(?::([^@]*?))?(?:@(.*?))?\/?$/is.exec(uri) ?? [];
  if (host.includes("@")) throw secretsInUri("oci", "options username and password, or dockerConfig");
  const registry = normalRegistry(host);
  if (!registryPattern.test(registry) || !URL.canParse(`https://${registry}`) || repository === "")
    throw invalid("write oci://REGISTRY/REPOSITORY:TAG, e.g. oci://registry.example/acme/chat:v1");
  if (
    repository.length > repositoryCharactersMax ||
    !repository.split("/").every((name) => componentPattern.test(name))
  )
    throw invalid("a repository's name has lower-case letters and digits, separated by . _ - or /");
  if (!isTag(digest === undefined ? tag.replace("*", "v") : tag))
    throw invalid("a tag has up to 128 letters, digits, dots, hyphens and underscores, and a pattern also one *");
  if (digest !== undefined && !isDigest(digest))
    throw invalid("write a tag after a colon, and a digest as @sha256: with 64 hexadecimal digits");
  const isOfficial = registry === dockerHub && !repository.includes("/");
  return { registry, repository: isOfficial ? `library/${repository}` : repository, version: digest ?? tag };
}

export function formatReference({ registry, repository, version }: OciReference): string {
  return `oci://${registry}/${repository}${isDigest(version) ? "@" : ":"}${version}`;
}

/** Docker Hub has three names. */
export function normalRegistry(host: string): string {
  const name = host.toLowerCase();
  return name === dockerHubApi || name === `index.${dockerHub}` ? dockerHub : name;
}

/** The URL below which the repository has `manifests/` and `blobs/`. */
export function repositoryUrl({ registry, repository }: OciReference, protocol: "http" | "https"): URL {
  return new URL(`${protocol}://${registry === dockerHub ? dockerHubApi : registry}/v2/${repository}/`);
}
