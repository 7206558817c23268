/**
 * Removes from the namespace what was listed through a link that may no longer be followed (state/store-links.ts), also
 * from mounts that never sync. It reads each known directory of the `file://` mounts once after the upgrade, and after a
 * change of these mounts or their grants. A setting records what was reviewed, so that an election repeats nothing.
 */

import { formatAudience } from "../../base/auth/audiences.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { baseName, isWithin, joinPath, type Path } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { teamsLevel } from "../../namespace/feature-level.ts";
import type { Policy } from "../../namespace/policy.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import type { BaseParts } from "../state/make-state.ts";
import type { Term } from "../state/term.ts";
import type { MetadataSync } from "./sync.ts";

type Dependencies = Pick<
  BaseParts,
  "namespace" | "proposer" | "stores" | "storeLinks" | "sharing" | "slices" | "clock" | "logger"
> & { readonly sync: Pick<MetadataSync, "refreshPath"> };

const settingKey = "links-reviewed";
const intervalMs = 250;
const retryMs = 30_000;
const pageSize = 1000;
/** The fingerprint while all links are followed. */
const unrestricted = "";

export class LinkReview {
  readonly #deps: Dependencies;
  #last: { readonly policy: Policy; readonly layout: string; readonly fingerprint: string } | undefined;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  lead(term: Term): void {
    const { namespace, proposer, storeLinks, clock, logger } = this.#deps;
    const saved = () => namespace.documents.setting(settingKey) ?? unrestricted;
    let finished: string | undefined;
    const reviewed = new Map<MountId, string>();
    const running = new Set<MountId>();
    // Each mount runs by itself until the term ends, because a file system may hang.
    const begin = async (mount: MountRow, fingerprint: string): Promise<void> => {
      running.add(mount.id);
      try {
        await this.#review(mount, term.signal);
        reviewed.set(mount.id, fingerprint);
      } catch (error) {
        if (!term.signal.aborted) logger.warn("could not check the links of a mount", { mount: mount.path, error });
        await clock.sleep(retryMs, term.signal).catch(() => {});
      }
      running.delete(mount.id);
    };
    const isDue = () => this.#fingerprint() !== (finished ?? saved()) || reviewed.size + running.size > 0;
    term.loop("link-review", { everyMs: intervalMs, isDue }, async () => {
      if (!isDue()) return;
      const value = this.#fingerprint();
      const left = value === unrestricted ? [] : storeLinks.mounts().filter(({ id }) => reviewed.get(id) !== value);
      for (const mount of left) if (!running.has(mount.id)) void begin(mount, value);
      if (left.length > 0) return;
      // Below this level, an older master may lead next and list the links again.
      if (namespace.featureLevel >= teamsLevel && value !== saved())
        await proposer.propose({ kind: "set-setting", key: settingKey, value, timeMs: proposer.nowMs() });
      finished = value;
      reviewed.clear();
    });
  }

  /** Of everything that the verdict on a link depends on. */
  #fingerprint(): string {
    const { namespace, storeLinks, sharing } = this.#deps;
    const { policy } = namespace;
    const mounts = policy.isOn ? storeLinks.mounts() : [];
    if (mounts.length === 0) return unrestricted;
    const layout = JSON.stringify(mounts.map(({ id, path, uri, options }) => [id, path, uri, options["sharing"]]));
    if (this.#last?.policy !== policy || this.#last.layout !== layout) {
      const { audiences } = sharing;
      const tops = mounts.map(({ path }) => path);
      const paths = [...tops, ...audiences.boundaries.filter((path) => tops.some((top) => isWithin(path, top)))].sort();
      const text = JSON.stringify([layout, paths.map((path) => [path, formatAudience(audiences.of(path))])]);
      this.#last = { policy, layout, fingerprint: digestHex("sha256", text) };
    }
    return this.#last.fingerprint;
  }

  async #review(mount: MountRow, signal: AbortSignal, directory: Path = mount.path): Promise<void> {
    const { namespace, stores, sync, slices } = this.#deps;
    const current = namespace.mountWithSecrets(mount.id);
    if (current === undefined) return;
    const store = await stores.of(current);
    const refused = await store.refusedLinks?.(keyOf(mount, directory)).catch((error: unknown) => {
      // One team's unreadable directory must not end the review of the others.
      if (!isHeadpondError(error, "not-found", "not-a-directory", "denied", "invalid")) throw error;
    });
    for (const path of (refused ?? []).map((name) => joinPath(directory, name)))
      if (namespace.find(path)?.mount === mount.path) await sync.refreshPath(path, current);
    for (let afterName: string | undefined; namespace.find(directory)?.kind === "directory"; ) {
      const page = namespace.list(directory, { limit: pageSize, afterName });
      await slices.pause(signal);
      for (const { kind, path, mount: top, childCount } of page)
        if (kind === "directory" && top === mount.path && childCount !== 0) await this.#review(mount, signal, path);
      const last = page[pageSize - 1];
      if (last === undefined) return;
      afterName = baseName(last.path);
    }
  }
}
