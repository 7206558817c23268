/** One alias that an engine follows: its moves, its versions, and the engine's reports on it. */

import { HeadpondError, toHeadpondError } from "../../../base/errors.ts";
import { splitAlias } from "../../../base/models/aliases.ts";
import { type EngineReply, type EngineReport, engineLimits } from "../../../base/models/engine-report.ts";
import { versionText } from "../../../base/models/rollouts.ts";
import { isCommitOf } from "../../../base/models/version-identity.ts";
import type { Path } from "../../../base/path.ts";
import type { ResolvedModel } from "../../../client/connect.ts";
import { digestHex } from "../../../io/hash/hash.ts";
import type { Start } from "../engine-models.ts";
import { hasDiverged } from "./diverged-weights.ts";
import { type HeldModel, holdModel, type Provide } from "./held-model.ts";
import type { Part } from "./machine.ts";
import type { Structure } from "./structure.ts";
import type { LoraModule } from "./vllm-command.ts";

/** `label` is e.g. `v12`. */
export type HeldVersion = Part & { readonly alias: FollowedAlias; readonly held: HeldModel; readonly label: string };

export type Timed = <T>(phase: EngineReport["timings"][number]["phase"], work: Promise<T>) => Promise<T>;

type Terms = {
  /** As the user wrote it. */
  readonly word: string;
  readonly path: Path;
  readonly provide: Provide;
  /** Absent for an adapter. */
  readonly readStructure?: (directory: string) => Promise<Structure>;
  /** Empty for the engine's model. */
  readonly adapters: readonly LoraModule[];
};

/** A model that has been deleted must not fall through to the Hub. */
const withoutHub = { hub: { endpoint: "off" } };
const retryMs = 1000;
/** For a `main` that no policy moves, which changes with the store. */
const pollMs = 2000;
/** The files of a version can also change in its store. */
const recheckMs = 20_000;

export class FollowedAlias {
  readonly terms: Terms;
  readonly #start: Start;
  readonly #name: { readonly path: Path; readonly alias: string };
  #target: ResolvedModel;

  constructor(start: Start, terms: Terms, target: ResolvedModel) {
    const { series, name } = splitAlias(terms.path);
    this.terms = terms;
    this.#start = start;
    this.#name = { path: series, alias: name };
    this.#target = target;
  }

  get commit(): string {
    return this.#target.commit ?? "";
  }

  /** Waits for a while if the alias has this tag. */
  async nextTag(tag: string | undefined, signal: AbortSignal): Promise<string> {
    const call = { signal, timeoutMs: engineLimits.aliasWaitMs + engineLimits.reportMs };
    return this.#start.context.client().leases.awaitAlias({ ...this.#name, ...(tag && { tag }) }, call);
  }

  /** Keeps `commit` current until `signal` fires. Nothing changes while the name cannot be resolved. */
  async watch(onMove: () => void, signal: AbortSignal): Promise<void> {
    const { context } = this.#start;
    const { word } = this.terms;
    let tag: string | undefined;
    let isCutOff = false;
    let resolvedMs = 0;
    while (!signal.aborted) {
      try {
        const known = tag;
        tag = await this.nextTag(tag, signal);
        if (tag !== "" && tag === known && context.clock.monotonicMs() - resolvedMs < recheckMs) continue;
        resolvedMs = context.clock.monotonicMs();
        const found = await context.client().resolveModel(word, { ...withoutHub, signal });
        if (found.commit === undefined || found.source === "hub")
          throw new HeadpondError("not-found", "it leads to no version");
        if (isCutOff) context.output.note(`headpond: following ${word} again`);
        isCutOff = false;
        if (!isCommitOf(found, this.commit)) {
          this.#target = found;
          onMove();
        }
        if (tag === "") await context.clock.sleep(pollMs, signal);
      } catch (error) {
        if (signal.aborted) return;
        const why = toHeadpondError(error).message;
        if (!isCutOff) context.output.note(`headpond: cannot follow ${word}, so the engine keeps its version: ${why}`);
        [tag, isCutOff] = [undefined, true];
        await context.clock.sleep(retryMs, signal).catch(() => {});
      }
    }
  }

  /** Loads and leases what the alias names now, which may be newer than `commit`. */
  async fetch(timed: Timed, signal: AbortSignal): Promise<HeldVersion> {
    const { commit: wanted } = this;
    const held = await timed("fetch", holdModel(this.#start, this.terms.provide, signal));
    try {
      const { directory, source, commit: leased } = held.model;
      if (directory === undefined || held.leaseKey === undefined)
        throw new HeadpondError("unsupported", `--reload cannot lease ${this.terms.word}: it has no weights`);
      const { readStructure } = this.terms;
      const structure = readStructure && (await timed("compare", readStructure(directory)));
      // A header that cannot be read is the engine's to refuse.
      const hasNan = await hasDiverged(directory).catch(() => false);
      const defect = hasNan ? "most of its weights are NaN, as after diverged training" : undefined;
      const commit = leased === wanted || (await this.#hasFilesOf(held, wanted, signal)) ? wanted : leased;
      return {
        alias: this,
        held,
        commit,
        structure,
        defect,
        label: versionText(this.terms.path, { ...source, commit }),
      };
    } catch (error) {
      await held.release();
      throw error;
    }
  }

  report(
    { held, label }: HeldVersion,
    report: Pick<EngineReport, "engine" | "commit" | "standing" | "timings">,
    call: { readonly timeoutMs: number; readonly signal?: AbortSignal },
  ): Promise<EngineReply> {
    const { context, worker } = this.#start;
    const lease = digestHex("sha256", held.leaseKey ?? "").slice(0, 16);
    const version = label.slice(-200).toWellFormed();
    return context.client().leases.reportEngine({ ...this.#name, worker, lease, version, ...report }, call);
  }

  /** The same files can have several commits: that of a mounted Hub cache, or one from before a change of the README. */
  async #hasFilesOf({ model }: HeldModel, wanted: string, signal: AbortSignal): Promise<boolean> {
    const { path } = model.source;
    const version = await this.#start.context.client().revision(path, "main", { signal });
    return isCommitOf(version, wanted) && (isCommitOf(version, model.commit) || path.endsWith(`/${model.commit}`));
  }
}
