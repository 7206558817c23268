/**
 * The mounts of a volume. Each is assembled privately in the volume's state directory, and then copied to the kubelet's
 * target path in one step: a mount that is made read-only afterwards would stay writable on the host.
 *
 * A pod that does not wait starts with an early mount: an empty placeholder, or the FUSE mount of a lazy volume. The
 * model's directory is later mounted over it, and is seen by the containers that start after that. So is a model that the
 * worker has repaired in a way that the existing mount does not show.
 */

import { defined } from "../../base/defined.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import { directoryOfRepository, refPath, snapshotPath } from "../../base/models/hub-layout.ts";
import { commitPattern } from "../../base/models/name.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { type Disk, replaceFile } from "../../io/disk/disk.ts";
import type { Links } from "../../io/disk/links.ts";
import { fileSystemType } from "../../io/fuse/mounting.ts";
import type { BindMounts } from "../../io/system/bind-mounts.ts";
import type { LazyMounts } from "./lazy-mounts.ts";
import { type Entries, findLayers, type ModelLayers } from "./model-layers.ts";
import type { AdmittedModel, PinnedCommit, VolumeRecord, VolumeStore } from "./volume-store.ts";

type Volume = Pick<VolumeRecord, "id" | "target" | "spec" | "pod">;
/** A file, a directory or the layers of an overlay, and where that is mounted relative to the target. */
type Bind = readonly [sources: readonly string[], at: string];

type Dependencies = {
  /** Creates files that every user can read. */
  readonly disk: Disk;
  readonly links: Pick<Links, "lstat" | "target">;
  readonly mounts: BindMounts;
  /** Absent unless lazy volumes are enabled. */
  readonly lazy: LazyMounts | undefined;
  /** The worker's cache directories. Nothing outside them is mounted, whatever the cluster reports. */
  readonly cacheDirectories: readonly string[];
  readonly store: Pick<VolumeStore, "directoryOf">;
};

export class VolumeMounts {
  readonly #deps: Dependencies;
  /** By layer, so that a hung drive blocks one thread for each model, and not for each pod. */
  readonly #listings = new SingleFlight<string, Entries>();
  readonly #checks = new SingleFlight<string, void>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The kubelet creates the target's parent, and removes it with the pod. */
  async isWanted(target: string): Promise<boolean> {
    return (await this.#deps.links.lstat(target.slice(0, target.lastIndexOf("/")) || "/")) !== undefined;
  }

  /** With the model or an early mount. */
  async isMounted(target: string): Promise<boolean> {
    return (await this.#deps.mounts.at(target)).length > 0;
  }

  async hasModel(target: string): Promise<boolean> {
    const top = (await this.#deps.mounts.at(target)).at(-1);
    return top !== undefined && top.type !== fileSystemType && !/\/(placeholder|lazy-hub)$/.test(top.root);
  }

  /** Whether the target shows a FUSE mount that has died, because its keeper and the worker were both gone. */
  async hasDeadMount(target: string): Promise<boolean> {
    const { mounts, lazy } = this.#deps;
    if (lazy === undefined || (await this.hasModel(target))) return false;
    const shown = (await mounts.below(target)).find(({ type }) => type === fileSystemType);
    return shown !== undefined && shown.device !== (await lazy.deviceOf(target));
  }

  /** Throws `unsupported` unless lazy volumes are enabled. */
  requireLazy(): LazyMounts {
    if (this.#deps.lazy !== undefined) return this.#deps.lazy;
    const remedy = "set the chart's csi.lazy.enabled to true, or remove the attribute";
    throw new HeadpondError("unsupported", `volumes with mode: lazy are not enabled: ${remedy}`);
  }

  /** Mounts the commit through FUSE, in place of whatever the target has. */
  async mountLazily(
    volume: Volume,
    model: AdmittedModel,
    pinned: PinnedCommit,
    { hubToken, signal }: { readonly hubToken: string | undefined; readonly signal: AbortSignal },
  ): Promise<void> {
    const { id, target, spec, pod } = volume;
    const view = {
      path: pinned.path,
      commit: pinned.version,
      ...defined({ selection: spec.selection }),
      ...(pod && { pod: `${pod.namespace}/${pod.name}` }),
    };
    const directory = await this.requireLazy().create(target, { source: spec.model, view, hubToken }, signal);
    await this.#deps.mounts.unmount(target);
    const around = await this.#layOut(volume, "lazy-hub", model, pinned.commit);
    await this.#publish(id, target, [...around, [[directory], pathInVolume(volume, model, pinned.commit)]]);
  }

  /** Mounts an empty directory, with which the pod can start. */
  async mountPlaceholder({ id, target }: Volume): Promise<void> {
    const { disk, store } = this.#deps;
    if (await this.isMounted(target)) return;
    const placeholder = `${store.directoryOf(id)}/placeholder`;
    // It may be marked from before a reboot.
    await disk.removeTree(placeholder);
    await disk.makeDirectory(placeholder);
    await this.#publish(id, target, [[[placeholder], ""]]);
  }

  /** Containers that started with the placeholder do not see the model mounted over it, but they see this file. */
  async markPlaceholder({ id, spec }: Volume): Promise<void> {
    const { disk, store } = this.#deps;
    if (spec.waits || spec.isLazy) return;
    await disk.makeDirectory(`${store.directoryOf(id)}/placeholder`);
    await (await disk.open(`${store.directoryOf(id)}/placeholder/ready`, "open-or-create")).close();
  }

  /** Waits for each drive of an exported model. Throws `unavailable` if one has failed. */
  async layersOf(directory: string): Promise<ModelLayers> {
    const check = (layer: string) => this.#checks.runAfterCurrent(layer, () => this.#requireExported(layer));
    await check(directory);
    const found = await findLayers(directory, this.#deps, this.#listings);
    for (const layer of found.layers.slice(0, -1)) await check(layer);
    return found;
  }

  async mountModel(
    volume: Volume,
    model: AdmittedModel,
    commit: string,
    { layers, files }: ModelLayers,
  ): Promise<void> {
    const at = pathInVolume(volume, model, commit);
    const hidden = [...files].filter(([, { isHidden }]) => isHidden);
    await this.#publish(volume.id, volume.target, [
      ...(await this.#layOut(volume, "hub", model, commit)),
      [layers, at],
      ...hidden.map(([name, { layer }]): Bind => [[`${layer}/${name}`], `${at}/${name}`]),
    ]);
  }

  /**
   * The name of a file that the directory has, and the mounted model has lost. An overlay keeps showing a file that was
   * truncated and replaced, and a bind mount cannot follow one to another drive.
   */
  async lostFile(volume: Volume, model: AdmittedModel, commit: string, { files }: ModelLayers) {
    const root = volume.target + pathInVolume(volume, model, commit);
    for (const [name, { sizeBytes }] of files) {
      const shown = await this.#deps.links.lstat(`${root}/${name}`).catch(() => undefined);
      if (shown?.kind !== "file" || shown.sizeBytes < sizeBytes) return name;
    }
    return undefined;
  }

  /** Unmounts and removes the target. Does nothing if it does not exist. */
  async remove(target: string, id: string | undefined): Promise<void> {
    const { disk, mounts, lazy, store } = this.#deps;
    await mounts.unmount(target);
    if (id !== undefined) await mounts.unmount(`${store.directoryOf(id)}/stage`);
    await lazy?.remove(target);
    await disk.removeDirectory(target).catch((error: unknown) => {
      if (errnoOf(error) !== "ENOENT") throw error;
    });
  }

  /** For the layout `hub`, builds the Hub client's cache that surrounds the model, under `name` in the volume's state. */
  async #layOut(
    { id, spec, target }: Volume,
    name: "hub" | "lazy-hub",
    model: AdmittedModel,
    commit: string,
  ): Promise<Bind[]> {
    const { disk, mounts, store } = this.#deps;
    if (spec.layout === "flat") return [];
    const root = `${store.directoryOf(id)}/${name}`;
    // Running containers have it.
    if (await this.hasModel(target)) return [[[root], ""]];
    const { repository, shown } = hubNames(model, commit);
    await mounts.unmount(`${store.directoryOf(id)}/stage`);
    await disk.removeTree(root);
    await disk.makeDirectory(root + snapshotPath(repository, shown));
    for (const ref of refsOf(model)) {
      const path = root + refPath(repository, ref);
      await disk.makeDirectory(path.slice(0, path.lastIndexOf("/")));
      await replaceFile(disk, path, Buffer.from(shown));
    }
    return [[[root], ""]];
  }

  async #publish(id: string, target: string, binds: readonly Bind[]): Promise<void> {
    const { disk, mounts, store } = this.#deps;
    const stage = `${store.directoryOf(id)}/stage`;
    await mounts.unmount(stage);
    await disk.makeDirectory(stage);
    if (!(await this.isMounted(target))) await disk.makeDirectory(target);
    try {
      for (const [sources, at] of binds) {
        const [only = ""] = sources;
        await (sources.length > 1
          ? mounts.overlayReadOnly(sources, stage + at)
          : mounts.bindReadOnly(only, stage + at));
      }
      await mounts.publish(stage, target);
    } finally {
      await mounts.unmount(stage);
    }
  }

  async #requireExported(directory: string): Promise<void> {
    const { disk, cacheDirectories } = this.#deps;
    const isIn = (root: string): number => Number(directory.startsWith(`${root}/`));
    const real = await disk.realPath(directory).catch((cause: unknown) => {
      if (!cacheDirectories.some(isIn) || errnoOf(cause) === "ENOENT") return "";
      throw new HeadpondError("unavailable", `${directory} cannot be mounted yet: ${errnoOf(cause)}`, { cause });
    });
    // Any other drive may hang.
    for (const root of cacheDirectories.toSorted((a, b) => isIn(b) - isIn(a))) {
      if (real.startsWith(`${await disk.realPath(root).catch(() => root)}/files/`)) return;
    }
    const remedy = "give the driver the worker's cache directories, at the same paths";
    throw new HeadpondError("unsupported", `${directory} is not in a cache directory of the driver: ${remedy}`);
  }
}

/** Where the model's files are, relative to the target. */
function pathInVolume({ spec }: Volume, model: AdmittedModel, commit: string): string {
  const { repository, shown } = hubNames(model, commit);
  return spec.layout === "flat" ? "" : snapshotPath(repository, shown);
}

function hubNames({ name, fixed }: AdmittedModel, commit: string) {
  const shown = fixed?.version === commit ? fixed.commit : commit;
  return { repository: `/${directoryOfRepository({ kind: "model", name })}`, shown };
}

/** `main` always names the mounted commit, so that an engine finds the model without a revision. */
function refsOf({ revision = "main" }: AdmittedModel): ReadonlySet<string> {
  const isFileName = revision.split("/").every((part, i) => /^\w[\w.+-]*$/.test(part) && (i > 0 || part !== "main"));
  return new Set(isFileName && !commitPattern.test(revision) ? ["main", revision] : ["main"]);
}
