/** A process that keeps a model's shards open and mapped, as llama.cpp does, and compares them with the originals. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

/** Answers each line of its input. After `evict`, its pages must come from the drive, as under memory pressure. */
const program = `
import mmap, os, sys
directory, originals, *names = sys.argv[1:]
shards = []
for name in names:
    descriptor = os.open(f"{directory}/{name}", os.O_RDONLY)
    with open(f"{originals}/{name}", "rb") as file: original = file.read()
    shards.append((name, descriptor, mmap.mmap(descriptor, len(original), prot=mmap.PROT_READ), original))
for line in sys.stdin:
    answer = "right"
    for name, descriptor, mapping, original in shards:
        if line == "evict\\n":
            mapping.madvise(mmap.MADV_DONTNEED)
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        read = os.pread(descriptor, len(original), 0)
        if not original.startswith(read) or mapping[:] != original: answer = f"wrong bytes in {name}"
    print(answer, flush=True)`;

export class MappingEngine {
  readonly #child;
  readonly #answers: AsyncIterator<string>;
  readonly #exited: Promise<unknown>;

  constructor(directory: string, originals: string, names: readonly string[]) {
    this.#child = spawn("python3", ["-S", "-c", program, directory, originals, ...names], {
      stdio: ["pipe", "pipe", "ignore"],
    });
    this.#child.stdin.on("error", () => {});
    this.#exited = once(this.#child, "exit");
    this.#answers = createInterface({ input: this.#child.stdout })[Symbol.asyncIterator]();
  }

  /** `right`, `wrong bytes in NAME`, or `failed` if an error or a signal has ended the engine. */
  async read(how: "keep" | "evict"): Promise<string> {
    this.#child.stdin.write(`${how}\n`);
    const next = await this.#answers.next();
    return next.done === true ? "failed" : next.value;
  }

  async kill(): Promise<void> {
    this.#child.kill("SIGKILL");
    await this.#exited;
  }
}
