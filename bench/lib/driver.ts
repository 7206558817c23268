/**
 * A compared system's own client, in a process that answers each line of its input with one line. All drivers know
 *
 *     load CHANGE LOOPS MS MODELS DIRECTORIES FILE_BYTES
 *
 * which runs closed loops and answers `COUNT ELAPSED_US MEDIAN_US`. A failed change ends the driver.
 */

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { type Change, type LoadResult, workload } from "./peer.ts";

export class Driver {
  readonly #process: ChildProcessWithoutNullStreams;
  readonly #ended: Promise<unknown>;
  readonly #answers: AsyncIterator<string, undefined>;
  #log = "";

  constructor(command: string, args: readonly string[]) {
    this.#process = spawn(command, args);
    this.#ended = once(this.#process, "close");
    // `ask` reports a driver that has ended.
    this.#process.stdin.on("error", () => {});
    this.#process.stderr.on("data", (chunk: Buffer) => {
      this.#log = (this.#log + chunk.toString()).slice(-2000);
    });
    this.#answers = createInterface({ input: this.#process.stdout })[Symbol.asyncIterator]();
  }

  /** One command at a time. */
  async ask(command: string): Promise<string> {
    this.#process.stdin.write(`${command}\n`);
    const { value } = await this.#answers.next();
    if (value !== undefined) return value;
    await this.#ended;
    throw new Error(`${this.#process.spawnfile} ended during "${command}": ${this.#log}`);
  }

  async load(change: Change, outstanding: number, seconds: number): Promise<LoadResult> {
    const { models, directories, fileBytes } = workload;
    const words = ["load", change, outstanding, Math.round(seconds * 1000), models, directories, fileBytes];
    const [count = 0, elapsedUs = 0, medianUs = 0] = (await this.ask(words.join(" "))).split(" ").map(Number);
    return { count, perSecond: (count / elapsedUs) * 1e6, medianUs };
  }

  async close(): Promise<void> {
    this.#process.kill("SIGKILL");
    await this.#ended;
  }
}
