/** The files of a load that stays on one commit, although its tag moves or its directory changes. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type FileVersionId, fileVersionId } from "../../base/ids.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { isTagsDirectory } from "../../base/repository-mounts.ts";
import { backticked } from "../../base/shell.ts";
import { revisionFilesMax } from "../../namespace/command.ts";
import type { Leadership } from "../leader/leadership.ts";
import { keepsCommits } from "../models/commits.ts";
import { committedFiles } from "../models/committed-files.ts";
import { type EarlierCommits } from "../models/earlier-commits.ts";
import type { Revisions } from "../models/revisions.ts";
import type { JobFiles } from "../models/tree-files.ts";
import type { JobDocument, LoadedCommit } from "../state/job-document.ts";

type Dependencies = {
  readonly leadership: Pick<Leadership, "mountOf" | "namespace">;
  readonly revisions: Pick<Revisions, "find" | "retain">;
  readonly files: JobFiles;
  readonly earlier: Pick<EarlierCommits, "remainsOf">;
};

const pageRows = 1000;
/** The walk does not pause, and models are far smaller. */
const rowsMax = 20_000;

export class CommitFiles {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Like `JobFiles.collect`, for `version` or else the current commit. Undefined if the load follows its directory. */
  async collect(
    { path, version }: { readonly path: Path; readonly version?: LoadedCommit | undefined },
    max: number,
    signal = new AbortController().signal,
    listedSinceMs?: number,
  ): Promise<{ readonly files: FileDescriptor[]; readonly commit?: string } | undefined> {
    const { leadership, revisions } = this.#deps;
    if (isTagsDirectory(path, leadership.mountOf(path)))
      throw new HeadpondError(
        "invalid",
        `${path} has all tags of a repository: name one that ${backticked`headpond fs ls ${path}`} shows, or an alias`,
      );
    if (version === undefined && !keepsCommits(path, leadership)) return undefined;
    const root = version?.path ?? path;
    const current = await this.#deps.files.collect(root, max, signal, listedSinceMs).catch((error: unknown) => {
      // An earlier commit does not depend on what the tag means now.
      if (version === undefined || signal.aborted) throw error;
      return [];
    });
    const commit = await revisions.retain(root, current);
    if (version === undefined) return { files: current, ...defined({ commit }) };
    const isCurrent =
      commit === version.commit ||
      (current.length > revisionFilesMax && (await revisions.find(root, version.commit, signal)).current);
    const all = isCurrent
      ? current
      : this.#deps.earlier.remainsOf(root, committedFiles(leadership.namespace, root, version.commit)).files;
    if (all.length === 0)
      throw new HeadpondError(
        "not-found",
        `${root} has moved on, and its commit ${version.commit} is no longer stored`,
      );
    return { files: all.filter((file) => isWithin(file.path, path)), commit: version.commit };
  }

  /** Finds the contents of a resumed job at its own paths. In a commit, also those that only the commit still has. */
  resumed({ path, plan }: Pick<JobDocument, "path" | "plan">): Pick<JobFiles, "current"> {
    const { files, leadership } = this.#deps;
    const { namespace } = leadership;
    let own: ReadonlyMap<FileVersionId, FileDescriptor> | undefined;
    return {
      current: (inodeId, contentVersion) => {
        const id = fileVersionId(inodeId, contentVersion);
        const first =
          files.current(inodeId, contentVersion) ??
          (plan.commit === undefined ? undefined : namespace.places(id, 1)[0]);
        if (first === undefined || isWithin(first.path, path)) return first;
        own ??= new Map(this.#filesAt(path, plan.commit).map((file) => [file.id, file]));
        const file =
          own.get(id) ?? namespace.places(id, Number.POSITIVE_INFINITY).find((each) => isWithin(each.path, path));
        if (file !== undefined) return { ...file, pinned: first.pinned };
        // The file may have been renamed, but not into another team's mount.
        const mountId = leadership.mountOf(path)?.id ?? first.mountId;
        return namespace.policy.isOn && mountId !== first.mountId ? undefined : first;
      },
    };
  }

  /** A search by content would miss the newest of very many names. */
  #filesAt(path: Path, commit: string | undefined): FileDescriptor[] {
    const { namespace } = this.#deps.leadership;
    const top = namespace.find(path);
    const isTree = top?.kind === "directory";
    const rows = top === undefined ? [] : [top];
    for (const page of isTree ? namespace.walk(path, pageRows) : []) if (rows.push(...page) > rowsMax) break;
    const committed = isTree && commit !== undefined ? committedFiles(namespace, path, commit) : [];
    return [...committed, ...rows.flatMap((row) => namespace.describeStatus(row) ?? [])];
  }
}
