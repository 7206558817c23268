/** Calls to the Hub's API for repositories, revisions and file trees. Each sends one request per page; none caches. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { apiPath, type HubRepository, resolvePath } from "../../base/models/hub-uri.ts";
import { commitPattern } from "../../base/models/name.ts";
import type { StoreRef } from "../under-store.ts";
import type { HubCall, HubClient } from "./client.ts";
import { type HubTree, HubTreeBuilder } from "./tree.ts";

export type RepositoryFacts = {
  /** The current name, which changes when a repository moves. */
  readonly id: string;
  /** The commit of the main branch. */
  readonly sha: string;
  readonly private: boolean;
  readonly gated: false | "auto" | "manual";
  readonly license: string | undefined;
  readonly tags: readonly string[];
  readonly pipelineTag?: string;
  readonly libraryName?: string;
  /** Only of an organisation: `true` if the `kernels` library may run its code. */
  readonly trustedKernelPublisher?: string;
};

/** `refusal` carries the Hub's own error. */
export type AuthVerdict = { readonly allowed: true } | { readonly allowed: false; readonly refusal: HeadpondError };

type CallContext = Omit<HubCall, "repository">;

/** Limit on a commit's files and directories. The Hub recommends at most 100,000 files ("Storage limits"). */
const treeItemsMax = 200_000;
const refsMax = 10_000;

export class HubApi {
  readonly #client: HubClient;
  /** Whether this endpoint reports commits in file responses, and commit dates. Cleared when it turns out not to. */
  #reports = { commits: true, dates: true };

  constructor(client: HubClient) {
    this.#client = client;
  }

  /** This metadata is public for gated repositories too. Throws the Hub's error. */
  async repository(repository: HubRepository, context: CallContext): Promise<RepositoryFacts> {
    const { value } = await this.#client.getJson(apiPath(repository), { ...context, repository });
    const { id, sha, gated, tags, cardData, ...facts } = record(value);
    const { pipeline_tag: pipelineTag, library_name: libraryName } = facts;
    const allTags = Array.isArray(tags) ? tags.filter((tag) => typeof tag === "string") : [];
    const tagged = allTags.find((tag) => tag.startsWith("license:"))?.slice("license:".length);
    const license = tagged ?? record(cardData)["license"];
    return {
      id: typeof id === "string" ? id : repository.name,
      sha: typeof sha === "string" ? sha : "",
      // Private unless explicitly public.
      private: facts["private"] !== false,
      gated: gated === false ? false : gated === "auto" ? "auto" : "manual",
      license: typeof license === "string" ? license : undefined,
      tags: allTags,
      ...(typeof pipelineTag === "string" ? { pipelineTag } : {}),
      ...(typeof libraryName === "string" ? { libraryName } : {}),
    };
  }

  /** An organisation's public overview. Throws the Hub's error. */
  async publisher({ name }: HubRepository, context: CallContext): Promise<RepositoryFacts> {
    const { value } = await this.#client.getJson(`/api/organizations/${name}/overview`, {
      ...context,
      repository: undefined,
    });
    const trustedKernelPublisher = String(record(value)["trustedKernelPublisher"] === true);
    return { id: name, sha: "", private: false, gated: false, license: undefined, tags: [], trustedKernelPublisher };
  }

  /** Checks whether the token may read files. Throws if the Hub gives no verdict, which must never count as allowed. */
  async authCheck(repository: HubRepository, context: CallContext): Promise<AuthVerdict> {
    const call = { ...context, repository };
    try {
      await this.#client.getText(`${apiPath(repository)}/auth-check`, call);
      return { allowed: true };
    } catch (error) {
      if (isHeadpondError(error, "unauthenticated", "denied", "not-found")) return { allowed: false, refusal: error };
      throw error;
    }
  }

  /** The commit that a revision points to now; undefined if the revision does not exist. */
  async commitOf(repository: HubRepository, revision: string, signal: AbortSignal): Promise<string | undefined> {
    const call = { repository, signal };
    if (this.#reports.commits) {
      // File responses name the commit even for a missing file, and their rate limit is six times that of the API.
      const { status, headers } = await this.#client.head(`${resolvePath(repository, revision)}/.gitattributes`, call);
      const commit = headers["x-repo-commit"];
      if (commit !== undefined && commitPattern.test(commit)) return commit;
      if (headers["x-error-code"] === "RevisionNotFound") return undefined;
      if (status === 200 || (status === 404 && headers["x-error-code"] === undefined)) this.#reports.commits = false;
    }
    try {
      const path = `${apiPath(repository)}/revision/${encodeURIComponent(revision)}`;
      const { sha } = record((await this.#client.getJson(path, call)).value);
      if (typeof sha === "string" && commitPattern.test(sha)) return sha;
    } catch (error) {
      if (isHeadpondError(error, "not-found") && error.details?.["hubError"] === "RevisionNotFound") return undefined;
      throw error;
    }
    throw new HeadpondError("under-store", `${repository.name}: the Hub names no commit for ${revision}`, {
      retryable: false,
    });
  }

  /** Branches, tags and conversions, but not pull requests (often hundreds). Undefined if the endpoint cannot list. */
  async refs(repository: HubRepository, signal: AbortSignal): Promise<readonly StoreRef[] | undefined> {
    const lists = await this.#orNothing(`${apiPath(repository)}/refs`, { repository, signal });
    if (lists === undefined) return undefined;
    const { branches, tags, converts } = record(lists);
    const all = [branches, tags, converts].flatMap((list) => (Array.isArray(list) ? (list as unknown[]) : []));
    return all.slice(0, refsMax).flatMap((item) => {
      const { ref, targetCommit } = record(item);
      if (typeof ref !== "string" || typeof targetCommit !== "string" || !commitPattern.test(targetCommit)) return [];
      return [{ ref, commit: targetCommit }];
    });
  }

  /** All files of a commit. Throws `not-found` for an unknown commit. */
  async tree(repository: HubRepository, commit: string, signal: AbortSignal): Promise<HubTree> {
    const builder = new HubTreeBuilder();
    const call = { repository, signal };
    let next: string | undefined = `${apiPath(repository)}/tree/${commit}?recursive=true&expand=false`;
    while (next !== undefined) {
      const page = await this.#client.getJson(next, call);
      builder.add(page.value);
      // The count includes duplicates, so this also stops a pagination loop.
      if (builder.itemCount > treeItemsMax) {
        throw new HeadpondError(
          "unsupported",
          `${repository.name} has more than ${treeItemsMax} files and directories`,
        );
      }
      next = isEmpty(page.value) ? undefined : page.next;
    }
    return builder.finish();
  }

  /** The commit date in ms since 1970; 0 if the endpoint does not report it. */
  async dateOf(repository: HubRepository, commit: string, signal: AbortSignal): Promise<number> {
    if (!this.#reports.dates) return 0;
    const commits = await this.#orNothing(`${apiPath(repository)}/commits/${commit}?limit=1`, { repository, signal });
    if (commits === undefined) this.#reports.dates = false;
    const { date } = record(Array.isArray(commits) ? commits[0] : undefined);
    const dateMs = Date.parse(String(date));
    return Number.isNaN(dateMs) ? 0 : dateMs;
  }

  /** Undefined if the endpoint does not implement the call, as is common for Hub mirrors. */
  async #orNothing(path: string, call: HubCall): Promise<unknown> {
    try {
      return (await this.#client.getJson(path, call)).value;
    } catch (error) {
      const isUnknown = isHeadpondError(error, "denied", "not-found", "under-store", "unsupported") && !error.retryable;
      if (isUnknown && error.details?.["hubError"] === undefined) return undefined;
      throw error;
    }
  }
}

function record(value: unknown): Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null ? (value as Record<string, unknown>) : {};
}

function isEmpty(page: unknown): boolean {
  return Array.isArray(page) && page.length === 0;
}
