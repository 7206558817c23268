/** The manifests of one repository, and their files. Both are immutable, so they are cached by digest. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, ignoring, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { inProgress, isInProgress } from "../../base/in-progress.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { FileTree } from "../file-tree.ts";
import { type Answer, ResponseCache } from "../requests/response-cache.ts";
import type { ArchiveIndexes } from "../under-store.ts";
import type { ManifestDocument, RegistryClient } from "./client.ts";
import { requireOwnModel } from "./kitfile.ts";
import { type ModelLayers, parseManifest } from "./manifest.ts";
import { modelTree } from "./model-tree.ts";
import { formatReference, type OciReference } from "./reference.ts";

export type ArtifactsDependencies = {
  readonly reference: OciReference;
  readonly client: RegistryClient;
  readonly clock: Clock;
  /** The mount's options. */
  readonly directory: string | undefined;
  readonly platform: string | undefined;
};

export type Artifact = FileTree & { readonly createdMs: number };

/** More than the versions that a policy polls, so that polling pulls no manifest. */
const artifactsMax = 64;
const documentBytesMax = 16 * MiB;
const nestedIndexesMax = 3;
/** Limited, because a faulty proxy can cause a refusal too. */
const refusalKeptMs = 3_600_000;

export class Artifacts {
  indexes: ArchiveIndexes = () => Promise.reject(inProgress("its layers are indexed once it is mounted", 0));
  readonly #deps: ArtifactsDependencies;
  /** A refusal is kept too, so that polling an unusable index uses up no pull quota. */
  readonly #layers: ResponseCache<ModelLayers | HeadpondError>;
  readonly #trees: ResponseCache<Artifact>;
  /** The manifest that each tag named at its last check. */
  readonly #tagged = new BoundedMap<string, ManifestDocument>({
    entriesMax: artifactsMax,
    weight: { max: documentBytesMax, of: ({ text }) => text.length },
  });

  constructor(dependencies: ArtifactsDependencies) {
    this.#deps = dependencies;
    this.#layers = new ResponseCache(dependencies.clock, artifactsMax);
    this.#trees = new ResponseCache(dependencies.clock, artifactsMax);
  }

  /** The digest that a tag, or a digest, names now. Throws `not-found`. */
  async resolve(version: string, signal: AbortSignal | undefined): Promise<string> {
    throwIfCancelled(signal);
    const { client } = this.#deps;
    const known = this.#tagged.touch(version)?.digest;
    if (known !== undefined && (known === version || known === (await client.digestOfTag(version, signal))))
      return known;
    const document = await client.manifest(version, signal);
    this.#tagged.set(version, document);
    return document.digest;
  }

  /** Reads no layer. Throws `unsupported` for an unusable manifest. */
  async layers(digest: string, signal: AbortSignal | undefined): Promise<ModelLayers> {
    const found = await this.#layers.get(
      digest,
      signal,
      async (until): Promise<Answer<ModelLayers | HeadpondError>> => {
        try {
          return { value: await this.#readLayers(digest, 0, until), ttlMs: Number.POSITIVE_INFINITY };
        } catch (error) {
          if (isHeadpondError(error, "unsupported")) return { value: error, ttlMs: refusalKeptMs };
          throw error;
        }
      },
    );
    if (found instanceof HeadpondError) throw found;
    return found;
  }

  /** Also throws `inProgress` while its archives are being indexed. */
  files(digest: string, signal: AbortSignal | undefined): Promise<Artifact> {
    return this.#trees.get(digest, signal, async (until) => {
      const layers = await this.layers(digest, until);
      const tree = await this.#treeOf(layers, until, "make");
      return { value: { ...tree, createdMs: layers.createdMs }, ttlMs: Number.POSITIVE_INFINITY };
    });
  }

  /** Whether `files` would have to index a layer. Starts nothing. */
  async lacksIndex(digest: string, signal: AbortSignal): Promise<boolean> {
    return this.#treeOf(await this.layers(digest, signal), signal, "leave").then(() => false, isInProgress);
  }

  #treeOf(layers: ModelLayers, signal: AbortSignal, ifMissing: "make" | "leave"): Promise<FileTree> {
    const { reference, directory } = this.#deps;
    const repository = `${reference.registry}/${reference.repository}`;
    return modelTree(layers, directory, (requests) =>
      this.indexes(
        requests.map((request) => ({ ...request, repository })),
        signal,
        ifMissing,
      ),
    );
  }

  /** Undefined if they would need a request or an index. */
  async knownFiles(digest: string, signal: AbortSignal | undefined): Promise<Artifact | undefined> {
    const layers = this.#layers.last(digest)?.value;
    const isRaw =
      layers !== undefined &&
      !(layers instanceof HeadpondError) &&
      layers.archives.length === 0 &&
      layers.files.every(({ blob }) => blob.compression === "none");
    return isRaw ? this.files(digest, signal) : this.#trees.last(digest)?.value;
  }

  async #readLayers(digest: string, depth: number, signal: AbortSignal): Promise<ModelLayers> {
    const manifest = parseManifest((await this.#document(digest, signal)).text, this.#deps.platform);
    if (manifest.kind === "files") {
      const { client, directory } = this.#deps;
      if (manifest.kitfile !== undefined && directory === undefined)
        await requireOwnModel(manifest.kitfile, client, signal);
      return manifest;
    }
    if (depth < nestedIndexesMax) return this.#readLayers(manifest.digest, depth + 1, signal);
    throw new HeadpondError("unsupported", `it has too many nested indexes: mount @${manifest.digest}`);
  }

  async #document(digest: string, signal: AbortSignal): Promise<ManifestDocument> {
    const { client, reference } = this.#deps;
    const ifTagged = (): ManifestDocument | undefined =>
      [...this.#tagged].find(([, each]) => each.digest === digest)?.[1];
    const found = ifTagged() ?? (await client.manifest(digest, signal).catch(ignoring("not-found")));
    if (found !== undefined) return found;
    // An incomplete registry may serve manifests only by tag.
    if (!reference.version.includes("*")) await this.resolve(reference.version, signal).catch(ignoring("not-found"));
    const tagged = ifTagged();
    if (tagged !== undefined) return tagged;
    // Not `not-found`, which would remove the known files from the namespace although workers may cache them.
    const message = `${formatReference(reference)}: the registry no longer has the manifest ${digest}: push it again, or sync the mount`;
    throw new HeadpondError("denied", message, { details: { withdrawn: true } });
  }
}
