/**
 * Divides a file system's space among the cache directories of this process: the free space plus what they already
 * hold, less a reserve for other programs. Recomputed periodically, because other programs write there too.
 */

import type { Space } from "../../base/config-kinds.ts";
import { GiB } from "../../base/units.ts";
import type { Disk } from "../../io/disk/disk.ts";

/** By default, the reserve is a tenth of the file system, up to `reserveBytesMax`. */
const reserveShare = 0.1;
const reserveBytesMax = 4 * GiB;

/** A cache directory, as far as space sharing is concerned. */
export type Tenant = {
  readonly path: string;
  /** The configured capacity; undefined: as much as is available. */
  readonly givenBytes: number | undefined;
  readonly reservedBytes: number;
  /** Bytes on disk, including recently deleted ones, which a file system may be slow to report as free. */
  readonly diskBytes: number;
  /** Sets the capacity, and how much must be evicted now. */
  setCapacity(capacityBytes: number, excessBytes: number): void;
};

export class SharedSpace {
  readonly #disk: Disk;
  readonly #reserve: Space | undefined;
  readonly #tenants = new Map<Tenant, number | undefined>();

  constructor(disk: Disk, reserve?: Space) {
    this.#disk = disk;
    this.#reserve = reserve;
  }

  /** Call after recovery. */
  async join(tenant: Tenant): Promise<void> {
    const { device } = await this.#disk.space(tenant.path);
    this.#tenants.set(tenant, device);
    await this.rebalance(tenant);
  }

  leave(tenant: Tenant): void {
    this.#tenants.delete(tenant);
  }

  /** Recomputes the shares of all directories on the tenant's file system. */
  async rebalance(tenant: Tenant): Promise<void> {
    const { freeBytes, totalBytes } = await this.#disk.space(tenant.path);
    const device = this.#tenants.get(tenant);
    const sharing = [...this.#tenants].flatMap(([other, its]) => (its === device ? [other] : []));
    const reserveBytes = reserveBytesOf(this.#reserve, totalBytes);
    const heldBytes = sharing.reduce((sum, { diskBytes }) => sum + diskBytes, 0);
    // Some file systems, such as ramfs, report no size. Only the configured capacities limit those.
    const spaceBytes =
      totalBytes === 0
        ? sharing.reduce((sum, { givenBytes = 0 }) => sum + givenBytes, 0)
        : Math.max(0, Math.floor(freeBytes + heldBytes - reserveBytes));
    const shares = divideSpace(
      spaceBytes,
      sharing.map(({ givenBytes }) => givenBytes),
    );
    const promisedBytes = sharing.reduce((sum, { reservedBytes }) => sum + reservedBytes, 0);
    for (const [i, tenant] of sharing.entries()) {
      const { givenBytes = Number.POSITIVE_INFINITY, reservedBytes } = tenant;
      const capacityBytes = shares[i] as number;
      // A directory above its share keeps its files until the space is needed.
      const limitBytes = promisedBytes > spaceBytes ? capacityBytes : givenBytes;
      tenant.setCapacity(capacityBytes, Math.max(0, reservedBytes - limitBytes));
    }
  }
}

function reserveBytesOf(reserve: Space | undefined, totalBytes: number): number {
  if (reserve === undefined) return Math.min(totalBytes * reserveShare, reserveBytesMax);
  return "bytes" in reserve ? reserve.bytes : totalBytes * reserve.share;
}

/** Configured sizes are served first, with max-min fairness if space is short. The others split the rest evenly. */
export function divideSpace(spaceBytes: number, given: readonly (number | undefined)[]): readonly number[] {
  const shares = new Map<number, number>();
  let leftBytes = spaceBytes;
  const sized = given.flatMap((bytes, at) => (bytes === undefined ? [] : [{ at, bytes }]));
  for (const [i, { at, bytes }] of sized.sort((a, b) => a.bytes - b.bytes).entries()) {
    const share = Math.min(bytes, Math.floor(leftBytes / (sized.length - i)));
    shares.set(at, share);
    leftBytes -= share;
  }
  const evenly = Math.floor(leftBytes / (given.length - sized.length));
  return given.map((_, at) => shares.get(at) ?? evenly);
}
