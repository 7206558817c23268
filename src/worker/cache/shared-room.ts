/**
 * What the cache directories of this process may fill of their file systems: what is free and what they hold already, less a reserve that
 * stays free for everybody else. Those of one file system share it. It is looked at again all the time, because others write there, too.
 */

import { GiB } from "../../base/units.ts";
import type { Disk } from "../../io/disk/disk.ts";

/** A tenth of the file system stays free, and this much at most. */
const reserveShare = 0.1;
const reserveBytesMax = 4 * GiB;

/** A cache directory, as those see it that share its file system. */
export type Tenant = {
  readonly path: string;
  /** What it was given by the configuration; undefined: what there is. */
  readonly givenBytes: number | undefined;
  /** Promised to files. */
  readonly reservedBytes: number;
  /** Written already, and gone a moment ago: a file system may take its time to call that free. */
  readonly diskBytes: number;
  /** What it may promise at most, and what it is to give up of that now. */
  setRoom(capacityBytes: number, excessBytes: number): void;
};

export class SharedRoom {
  readonly #disk: Disk;
  readonly #tenants = new Map<Tenant, number | undefined>();

  constructor(disk: Disk) {
    this.#disk = disk;
  }

  /** When it knows what it holds. */
  async join(tenant: Tenant): Promise<void> {
    const { device } = await this.#disk.space(tenant.path);
    this.#tenants.set(tenant, device);
    await this.look(tenant);
  }

  leave(tenant: Tenant): void {
    this.#tenants.delete(tenant);
  }

  /** Divides the room of the tenant's file system anew. */
  async look(tenant: Tenant): Promise<void> {
    const { freeBytes, totalBytes } = await this.#disk.space(tenant.path);
    const device = this.#tenants.get(tenant);
    const sharing = [...this.#tenants].flatMap(([other, its]) => (its === device ? [other] : []));
    const reserveBytes = Math.min(totalBytes * reserveShare, reserveBytesMax);
    const heldBytes = sharing.reduce((sum, { diskBytes }) => sum + diskBytes, 0);
    const roomBytes = Math.max(0, Math.floor(freeBytes + heldBytes - reserveBytes));
    const shares = divideRoom(
      roomBytes,
      sharing.map(({ givenBytes }) => givenBytes),
    );
    const promisedBytes = sharing.reduce((sum, { reservedBytes }) => sum + reservedBytes, 0);
    for (const [i, tenant] of sharing.entries()) {
      const { givenBytes = Number.POSITIVE_INFINITY, reservedBytes } = tenant;
      const capacityBytes = shares[i] as number;
      // Who has more than its share keeps it for as long as nobody needs the room.
      const limitBytes = promisedBytes > roomBytes ? capacityBytes : givenBytes;
      tenant.setRoom(capacityBytes, Math.max(0, reservedBytes - limitBytes));
    }
  }
}

/** Who was given a size gets it, or as much as the others of these where there is too little. The rest share evenly what is left. */
export function divideRoom(roomBytes: number, given: readonly (number | undefined)[]): readonly number[] {
  const shares = new Map<number, number>();
  let leftBytes = roomBytes;
  const sized = given.flatMap((bytes, at) => (bytes === undefined ? [] : [{ at, bytes }]));
  for (const [i, { at, bytes }] of sized.sort((a, b) => a.bytes - b.bytes).entries()) {
    const share = Math.min(bytes, Math.floor(leftBytes / (sized.length - i)));
    shares.set(at, share);
    leftBytes -= share;
  }
  const evenly = Math.floor(leftBytes / (given.length - sized.length));
  return given.map((_, at) => shares.get(at) ?? evenly);
}
