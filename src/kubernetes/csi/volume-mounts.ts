/**
 * The mounts of a volume. Each is assembled privately in the volume's state directory, and then copied to the kubelet's
 * target path in one step: a mount that is made read-only afterwards would stay writable on the host.
 */

import { errnoOf, HeadpondError } from "../../base/errors.ts";
import { commitPattern } from "../../base/models/hub-uri.ts";
import { type Disk, replaceFile } from "../../io/disk/disk.ts";
import type { Links } from "../../io/disk/links.ts";
import type { BindMounts } from "../../io/system/bind-mounts.ts";
import type { AdmittedModel, VolumeRecord, VolumeStore } from "./volume-store.ts";

type Volume = Pick<VolumeRecord, "id" | "target" | "spec">;

type Dependencies = {
  /** Creates files that every user can read. */
  readonly disk: Disk;
  readonly links: Pick<Links, "look">;
  readonly mounts: BindMounts;
  /** The worker's cache directories. Nothing outside them is mounted, whatever the cluster reports. */
  readonly cacheDirectories: readonly string[];
  readonly store: Pick<VolumeStore, "directoryOf">;
};

export class VolumeMounts {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The kubelet creates the target's parent, and removes it with the pod. */
  async isWanted(target: string): Promise<boolean> {
    return (await this.#deps.links.look(target.slice(0, target.lastIndexOf("/")) || "/")) !== undefined;
  }

  /** With the model or the placeholder. */
  async isMounted(target: string): Promise<boolean> {
    return (await this.#deps.mounts.at(target)).length > 0;
  }

  async hasModel(target: string): Promise<boolean> {
    return (await this.#deps.mounts.at(target)).at(-1)?.root.endsWith("/placeholder") === false;
  }

  /** Mounts an empty directory, with which the pod can start. */
  async mountPlaceholder({ id, target }: Volume): Promise<void> {
    const { disk, store } = this.#deps;
    if (await this.isMounted(target)) return;
    const placeholder = `${store.directoryOf(id)}/placeholder`;
    // It may be marked from before a reboot.
    await disk.removeTree(placeholder);
    await disk.makeDirectory(placeholder);
    await this.#publish(id, target, [[placeholder, ""]]);
  }

  /** Containers that started with the placeholder do not see the model mounted over it, but they see this file. */
  async markPlaceholder({ id, spec }: Volume): Promise<void> {
    const { disk, store } = this.#deps;
    if (spec.waits) return;
    await disk.makeDirectory(`${store.directoryOf(id)}/placeholder`);
    await (await disk.open(`${store.directoryOf(id)}/placeholder/ready`, "open-or-create")).close();
  }

  /** Throws `unsupported` if the model spans several disks. */
  async mountModel(
    { id, target, spec }: Volume,
    model: AdmittedModel,
    commit: string,
    directory: string,
  ): Promise<void> {
    const { disk, store } = this.#deps;
    await this.#requireExported(directory);
    if (await this.#hasLinks(directory)) {
      throw new HeadpondError(
        "unsupported",
        `${spec.model} is spread over several cache directories of this node, and a volume can mount only one: use a cache directory that fits the model`,
      );
    }
    if (spec.layout === "flat") return this.#publish(id, target, [[directory, ""]]);
    const root = `${store.directoryOf(id)}/hub`;
    const repository = `models--${model.name.replaceAll("/", "--")}`;
    const snapshot = `/${repository}/snapshots/${commit}`;
    await disk.removeTree(root);
    await disk.makeDirectory(root + snapshot);
    for (const ref of refsOf(model)) {
      const path = `${root}/${repository}/refs/${ref}`;
      await disk.makeDirectory(path.slice(0, path.lastIndexOf("/")));
      await replaceFile(disk, path, Buffer.from(commit));
    }
    await this.#publish(id, target, [
      [root, ""],
      [directory, snapshot],
    ]);
  }

  /** Unmounts and removes the target. Does nothing if it does not exist. */
  async remove(target: string, id: string | undefined): Promise<void> {
    const { disk, mounts, store } = this.#deps;
    await mounts.unmount(target);
    if (id !== undefined) await mounts.unmount(`${store.directoryOf(id)}/stage`);
    await disk.removeDirectory(target).catch((error: unknown) => {
      if (errnoOf(error) !== "ENOENT") throw error;
    });
  }

  async #publish(id: string, target: string, binds: readonly (readonly [source: string, at: string])[]): Promise<void> {
    const { disk, mounts, store } = this.#deps;
    const stage = `${store.directoryOf(id)}/stage`;
    await mounts.unmount(stage);
    await disk.makeDirectory(stage);
    await disk.makeDirectory(target);
    try {
      for (const [source, at] of binds) await mounts.bindReadOnly(source, stage + at);
      await mounts.publish(stage, target);
    } finally {
      await mounts.unmount(stage);
    }
  }

  async #requireExported(directory: string): Promise<void> {
    const { disk, cacheDirectories } = this.#deps;
    const real = await disk.realPath(directory).catch(() => "");
    for (const root of cacheDirectories) {
      if (real.startsWith(`${await disk.realPath(root).catch(() => root)}/files/`)) return;
    }
    const remedy = "give the driver the worker's cache directories, at the same paths";
    throw new HeadpondError("unsupported", `${directory} is not in a cache directory of the driver: ${remedy}`);
  }

  /** Files on other disks are symbolic links, which lead nowhere in a pod. */
  async #hasLinks(directory: string): Promise<boolean> {
    const { disk, links } = this.#deps;
    for (const name of await disk.list(directory)) {
      const { kind } = (await links.look(`${directory}/${name}`)) ?? {};
      if (kind === "link" || (kind === "directory" && (await this.#hasLinks(`${directory}/${name}`)))) return true;
    }
    return false;
  }
}

/** `main` always names the mounted commit, so that an engine finds the model without a revision. */
function refsOf({ revision = "main" }: AdmittedModel): ReadonlySet<string> {
  const isFileName = revision.split("/").every((part, i) => /^\w[\w.+-]*$/.test(part) && (i > 0 || part !== "main"));
  return new Set(isFileName && !commitPattern.test(revision) ? ["main", revision] : ["main"]);
}
