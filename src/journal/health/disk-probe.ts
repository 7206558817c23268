/** Test writes to a local disk: one sector of a file that has no name, so that nothing is left behind. */

import type { Disk, DiskFile } from "../../io/disk/disk.ts";
import type { ProbeTarget } from "./probe.ts";
import type { WriteMeter } from "./write-meter.ts";

const sector = new Uint8Array(512);

export class DiskProbe implements ProbeTarget {
  readonly #disk: Disk;
  readonly #path: string;
  #file: DiskFile | undefined;

  constructor(disk: Disk, directory: string) {
    this.#disk = disk;
    this.#path = `${directory}/probe`;
  }

  write(meter: WriteMeter): Promise<void> {
    return meter.track(this.#write());
  }

  async close(): Promise<void> {
    const file = this.#file;
    this.#file = undefined;
    await file?.close();
  }

  async #write(): Promise<void> {
    if (this.#file === undefined) {
      await this.#disk.removeTree(this.#path);
      this.#file = await this.#disk.open(this.#path, "create");
      await this.#disk.unlink(this.#path);
    }
    await this.#file.write(sector, 0);
    await this.#file.datasync();
  }
}
