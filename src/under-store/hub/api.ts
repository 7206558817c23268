/** What the Hub is asked: repositories, their revisions, their files. Each call is one question, or one a page; nothing is remembered. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { HubCall, HubClient } from "./client.ts";
import { type HubTree, HubTreeBuilder } from "./tree.ts";
import { apiPath, commitPattern, type HubRepository, resolvePath } from "./uri.ts";

export type RepositoryFacts = {
  /** As it is called now: a moved repository has a new name. */
  readonly id: string;
  /** The commit of its main branch. */
  readonly sha: string;
  readonly private: boolean;
  readonly gated: false | "auto" | "manual";
  readonly license: string | undefined;
  readonly tags: readonly string[];
};

/** `refused`: in the Hub's words. */
export type AuthVerdict = { readonly allowed: true } | { readonly allowed: false; readonly refusal: HeadpondError };

export type HubRef = { readonly name: string; readonly commit: string };

type Asking = Omit<HubCall, "repository">;

/** Files and directories of a commit. The Hub advises to have no more than 100,000 files ("Storage limits" in its documentation). */
const treeItemsMax = 200_000;
const refsMax = 10_000;

export class HubApi {
  readonly #client: HubClient;
  /** Whether this endpoint tells commits with files, and when they were made; found out by asking. */
  #tells = { commits: true, dates: true };

  constructor(client: HubClient) {
    this.#client = client;
  }

  /** Public for gated repositories, too. Throws as the Hub refuses. */
  async repository(repository: HubRepository, asking: Asking): Promise<RepositoryFacts> {
    const { value } = await this.#client.question(apiPath(repository), { ...asking, repository });
    const { id, sha, gated, tags, cardData, ...facts } = record(value);
    const allTags = Array.isArray(tags) ? tags.filter((tag) => typeof tag === "string") : [];
    const tagged = allTags.find((tag) => tag.startsWith("license:"))?.slice("license:".length);
    const license = tagged ?? record(cardData)["license"];
    return {
      id: typeof id === "string" ? id : repository.name,
      sha: typeof sha === "string" ? sha : "",
      // What is not said to be public is not taken to be.
      private: facts["private"] !== false,
      gated: gated === false ? false : gated === "auto" ? "auto" : "manual",
      license: typeof license === "string" ? license : undefined,
      tags: allTags,
    };
  }

  /** Whether the token may read files. Throws what keeps the Hub from saying so: nobody may take that for a yes. */
  async authCheck(repository: HubRepository, asking: Asking): Promise<AuthVerdict> {
    const call = { ...asking, repository };
    try {
      await this.#client.answer(`${apiPath(repository)}/auth-check`, call);
      return { allowed: true };
    } catch (error) {
      if (isHeadpondError(error, "unauthenticated", "denied", "not-found")) return { allowed: false, refusal: error };
      throw error;
    }
  }

  /** The commit that a revision means now; undefined: there is none. */
  async commitOf(repository: HubRepository, revision: string, signal: AbortSignal): Promise<string | undefined> {
    const call = { repository, signal };
    if (this.#tells.commits) {
      // Answers about files tell the commit, also of files that are not there, and the Hub allows six times as many of them.
      const { status, headers } = await this.#client.look(`${resolvePath(repository, revision)}/.gitattributes`, call);
      const commit = headers["x-repo-commit"];
      if (commit !== undefined && commitPattern.test(commit)) return commit;
      if (headers["x-error-code"] === "RevisionNotFound") return undefined;
      if (status === 200 || (status === 404 && headers["x-error-code"] === undefined)) this.#tells.commits = false;
    }
    try {
      const path = `${apiPath(repository)}/revision/${encodeURIComponent(revision)}`;
      const { sha } = record((await this.#client.question(path, call)).value);
      if (typeof sha === "string" && commitPattern.test(sha)) return sha;
    } catch (error) {
      if (isHeadpondError(error, "not-found") && error.details?.["hubError"] === "RevisionNotFound") return undefined;
      throw error;
    }
    throw new HeadpondError("under-store", `${repository.name}: the Hub names no commit for ${revision}`, {
      retryable: false,
    });
  }

  /** Branches, tags and conversions; undefined: this endpoint does not list them. Pull requests, of which there may be hundreds, are left out. */
  async refs(repository: HubRepository, signal: AbortSignal): Promise<readonly HubRef[] | undefined> {
    const lists = await this.#orNothing(`${apiPath(repository)}/refs`, { repository, signal });
    if (lists === undefined) return undefined;
    const { branches, tags, converts } = record(lists);
    const all = [branches, tags, converts].flatMap((list) => (Array.isArray(list) ? (list as unknown[]) : []));
    return all.slice(0, refsMax).flatMap((item) => {
      const { ref, targetCommit } = record(item);
      if (typeof ref !== "string" || typeof targetCommit !== "string" || !commitPattern.test(targetCommit)) return [];
      return [{ name: ref.replace(/^refs\/(heads|tags)\//, ""), commit: targetCommit }];
    });
  }

  /** All files of a commit. Throws `not-found` if there is no such one. */
  async tree(repository: HubRepository, commit: string, signal: AbortSignal): Promise<HubTree> {
    const builder = new HubTreeBuilder();
    const call = { repository, signal };
    let next: string | undefined = `${apiPath(repository)}/tree/${commit}?recursive=true&expand=false`;
    while (next !== undefined) {
      const page = await this.#client.question(next, call);
      builder.add(page.value);
      // Counted are all that came, so that pages which lead in a circle end here, too.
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

  /** When a commit was made, in ms since 1970; 0: the endpoint does not say. */
  async dateOf(repository: HubRepository, commit: string, signal: AbortSignal): Promise<number> {
    if (!this.#tells.dates) return 0;
    const commits = await this.#orNothing(`${apiPath(repository)}/commits/${commit}?limit=1`, { repository, signal });
    if (commits === undefined) this.#tells.dates = false;
    const { date } = record(Array.isArray(commits) ? commits[0] : undefined);
    const dateMs = Date.parse(String(date));
    return Number.isNaN(dateMs) ? 0 : dateMs;
  }

  /** Undefined: the endpoint does not know such questions, as mirrors of the Hub often do not. */
  async #orNothing(path: string, call: HubCall): Promise<unknown> {
    try {
      return (await this.#client.question(path, call)).value;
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
