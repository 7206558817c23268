/** CRC-64/NVME of a stream, about 1 GB/s a core: what S3 keeps of objects that came without a checksum, also in parts. */

import { createCRC64 } from "hash-wasm";

/** 0xad93d23594c93659 from its last bit to its first. */
const engine = await createCRC64("9a6c9329ac4bc9b5");

/** Any number may be open at once: the engine has the state of one only while it works on it. */
export class Crc64Nvme {
  #state: Uint8Array = engine.init().save();

  update(bytes: Uint8Array): void {
    this.#state = engine.load(this.#state).update(bytes).save();
  }

  /** 16 hexadecimal digits; more may follow. */
  hex(): string {
    return engine.load(this.#state).digest("hex");
  }
}
