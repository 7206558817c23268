/**
 * Tracks which model each cached file belongs to, by the rule of `base/models/model-roots.ts`. Adding or removing a
 * file takes constant time unless it changes the set of file roles in its folder. Then the rule is applied again, but
 * only to the folders of that repository or model.
 */

import { belongsToModel } from "../../base/models/model-files.ts";
import { modelOf, modelRoots, repositoryOf, roleOf } from "../../base/models/model-roots.ts";
import { joinPath, type Path, parentPath, rootPath } from "../../base/path.ts";

type Folder<Member> = {
  readonly path: Path;
  readonly parent: Folder<Member> | undefined;
  readonly children: Set<Folder<Member>>;
  readonly members: Set<Member>;
  /** The number of files with each role, and a path that stands for them. */
  readonly roles: Map<number, { count: number; readonly example: Path }>;
  /** The root of the model that its files belong to. */
  model: Path | undefined;
};

export class ModelMembership<Member> {
  readonly #hubRoot: Path | undefined;
  readonly #folders = new Map<Path, Folder<Member>>();
  /** Folders whose set of roles has changed since `resolve`. */
  readonly #changed = new Set<Path>();

  constructor(hubRoot: Path | undefined) {
    this.#hubRoot = hubRoot;
  }

  add(member: Member, path: Path): void {
    if (!belongsToModel(path)) return;
    const folder = this.#folderAt(folderOf(path));
    folder.members.add(member);
    const role = roleOf(path);
    if (role === 0) return;
    const known = folder.roles.get(role);
    if (known !== undefined) known.count++;
    else {
      folder.roles.set(role, { count: 1, example: path });
      this.#changed.add(folder.path);
    }
  }

  delete(member: Member, path: Path): void {
    let folder = this.#folders.get(folderOf(path));
    if (folder?.members.delete(member) !== true) return;
    const role = roleOf(path);
    const known = folder.roles.get(role);
    if (known !== undefined && --known.count === 0) {
      folder.roles.delete(role);
      this.#changed.add(folder.path);
    }
    for (; folder?.members.size === 0 && folder.children.size === 0; folder = folder.parent) {
      this.#folders.delete(folder.path);
      folder.parent?.children.delete(folder);
    }
  }

  /** The root of a member's model, as of the last `resolve`. */
  modelOf(path: Path): Path | undefined {
    return belongsToModel(path) ? this.#folders.get(folderOf(path))?.model : undefined;
  }

  /** Applies the changes, and calls `onMoved` for each member whose model has changed. */
  resolve(onMoved: (member: Member) => void): void {
    const scopes = new Set(Array.from(this.#changed, (path) => this.#scopeOf(path)));
    this.#changed.clear();
    for (const scope of scopes) {
      const top = this.#folders.get(scope);
      const folders = top === undefined ? [] : [top];
      for (const { children } of folders) for (const child of children) folders.push(child);
      const roots = modelRoots(folders.flatMap(examplesOf), this.#hubRoot);
      for (const folder of folders) {
        const model = modelOf(anyFileIn(folder.path), roots);
        if (model === folder.model) continue;
        folder.model = model;
        folder.members.forEach(onMoved);
      }
    }
  }

  /** The topmost folder above or at `path` that can be a model root. Files outside it do not affect those inside. */
  #scopeOf(path: Path): Path {
    let scope = path;
    for (let at: Path | undefined = path; at !== undefined && at !== rootPath; at = parentPath(at)) {
      const folder = this.#folders.get(at);
      const isRoot = folder !== undefined && modelRoots(examplesOf(folder), this.#hubRoot).size > 0;
      if (isRoot || repositoryOf(anyFileIn(at), this.#hubRoot) === at) scope = at;
    }
    return scope;
  }

  #folderAt(path: Path): Folder<Member> {
    const known = this.#folders.get(path);
    if (known !== undefined) return known;
    const parent = path === rootPath ? undefined : this.#folderAt(folderOf(path));
    const folder: Folder<Member> = {
      path,
      parent,
      children: new Set(),
      members: new Set(),
      roles: new Map(),
      model: parent?.model,
    };
    parent?.children.add(folder);
    this.#folders.set(path, folder);
    return folder;
  }
}

function examplesOf({ roles }: Folder<unknown>): Path[] {
  return Array.from(roles.values(), ({ example }) => example);
}

function folderOf(path: Path): Path {
  return parentPath(path) ?? rootPath;
}

function anyFileIn(folder: Path): Path {
  return joinPath(folder, "file");
}
