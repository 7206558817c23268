/**
 * The master queries that a worker needs to expose READY models as files: the models, their files, aliases and Hub refs.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type Alias, splitAlias } from "../../base/models/aliases.ts";
import type { ModelCatalogue, NamedVersion } from "../../base/models/catalogue.ts";
import { refPath, snapshotOf } from "../../base/models/hub-layout.ts";
import { commitPattern } from "../../base/models/name.ts";
import { usable } from "../../base/models/published-files.ts";
import { type Path, relativePath } from "../../base/path.ts";
import type { ModelsApi } from "../api/models.ts";

/** Short, because a failed query is retried soon. */
const timeoutMs = 10_000;
/** Enough for a commit id and trailing whitespace. */
const refBytesMax = 128;
const listingsMax = 10_000;

export function modelCatalogue(client: ModelsApi, worker: WorkerId): ModelCatalogue {
  let here = new Set<string>();
  let aliased = new Set<string>();
  // The client keeps each listing for an outage, which is of no use once the model has left this worker.
  const listings = new BoundedMap<string, Parameters<ModelsApi["forgetRevision"]>>({
    entriesMax: listingsMax,
    isObsolete: (_, [path]) => !here.has(path) && !aliased.has(path),
    onEvict: (listing) => client.forgetRevision(...listing),
  });
  return {
    ready: async (repository) => {
      const models = await client.models({
        readyOn: worker,
        timeoutMs,
        ...(repository && { path: repository }),
      });
      if (repository === undefined) here = new Set(models.map(({ path }) => path));
      return models.map(({ path, version, bytes, naming, idsDigest, places: [place] }) => {
        const selections = place?.selections ?? [];
        return {
          path,
          version,
          selections,
          isPartial: selections.length > 0 && place?.bytes !== bytes,
          ...defined({ naming, idsDigest }),
        };
      });
    },
    files: async (path, version, selection, isForStart = false) => {
      // A start may have excluded what the model lacks, and then takes the directory with all files.
      const listed = await client.revision(path, version, { timeoutMs, selection });
      const { incomplete: _, ...forStart } = listed;
      const { files } = usable(isForStart ? forStart : listed);
      here.add(path);
      listings.set(JSON.stringify([path, version, selection]), [path, version, selection]);
      return files.map((entry) => [entry.path, entry.file.id]);
    },
    aliases: async (onRejected) => {
      const { aliases, rejected = [] } = await client.aliases.withRejected({ timeoutMs });
      aliased = new Set(aliases.flatMap(({ path, target }) => [path, target.path]));
      await onRejected(rejected);
      return aliases.map(namedVersion);
    },
    aliasesOf: async (model) =>
      (await client.aliases.withRejected({ timeoutMs }, { path: model })).aliases.map(namedVersion),
    rejected: async () => (await client.aliases.withRejected({ timeoutMs }, { onlyRejected: true })).rejected ?? [],
    refs: async (path) => {
      const directory = refsOf(path);
      const refs = new Map<string, string>();
      // A local read lists what the masters know, without a request to the Hub.
      const options = { recursive: true, consistency: "local", timeoutMs } as const;
      try {
        for await (const { path: ref, etag = "" } of client.list(directory, options)) {
          if (commitPattern.test(etag)) refs.set(relativePath(ref, directory), etag);
        }
      } catch (error) {
        if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
      }
      return refs;
    },
    main: async (path) => {
      try {
        // `hf://` names the commit in the ETag; a cache of Hub clients in a directory has it in the file.
        const ref = `${refsOf(path)}/main`;
        const { etag = "" } = await client.stat(ref, { timeoutMs });
        if (commitPattern.test(etag)) return etag;
        await using file = await client.open(ref, { timeoutMs });
        const bytes = await file.read({ position: 0, length: Math.min(file.sizeBytes, refBytesMax) });
        return Buffer.from(bytes).toString("latin1").trim();
      } catch (error) {
        // One repository that the Hub refuses must not hold up the other models.
        if (
          isHeadpondError(
            error,
            "not-found",
            "not-a-directory",
            "is-a-directory",
            "unauthenticated",
            "denied",
            "under-store",
          )
        )
          return undefined;
        throw error;
      }
    },
  };
}

function namedVersion({ path: name, target: { path, commit }, servedCommit }: Alias): NamedVersion {
  const isOverwritten = commit !== undefined && splitAlias(name).series === path;
  return { name, path, ...defined({ commit: isOverwritten ? commit : servedCommit }) };
}

function refsOf(snapshot: Path): Path {
  return refPath(snapshotOf(snapshot)?.repository ?? snapshot) as Path;
}
