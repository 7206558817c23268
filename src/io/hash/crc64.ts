/** Streaming CRC-64/NVME, about 1 GB/s per core: S3's default checksum, also for multipart uploads. */

import { createCRC64 } from "hash-wasm";

/** 0xad93d23594c93659, bit-reversed. */
const engine = await createCRC64("9a6c9329ac4bc9b5");

/** Instances share one engine and load their state for each call, so any number may be open. */
export class Crc64Nvme {
  #state: Uint8Array = engine.init().save();

  update(bytes: Uint8Array): void {
    this.#state = engine.load(this.#state).update(bytes).save();
  }

  /** 16 hexadecimal digits. Further updates are allowed. */
  hex(): string {
    return engine.load(this.#state).digest("hex");
  }
}
