/** The I/O threads with which a client uploads large local files. They start with the first such file. */

import { MiB } from "../base/units.ts";
import { IoThreads } from "../io/io-threads.ts";
import { silentLogger } from "../io/logger.ts";
import { usableCpus } from "../io/system/cpu-times.ts";

/** A smaller file is sent in less time than a thread needs to start. */
const fileBytesMin = 64 * MiB;
const threadsMax = 8;

export class UploadThreads {
  #threads: Promise<IoThreads> | undefined;

  /** Undefined if the calling thread should send the file, as in a program whose bundler has left out the thread's code. */
  async retainFor(sizeBytes: number): ReturnType<IoThreads["retainOne"]> {
    if (sizeBytes < fileBytesMin) return undefined;
    const countMax = Math.min(threadsMax, Math.ceil(usableCpus() / 2));
    this.#threads ??= IoThreads.open({ countMax, logger: silentLogger, testsNode: false });
    return (await this.#threads).retainOne();
  }

  async close(): Promise<void> {
    await (await this.#threads)?.close();
  }
}
