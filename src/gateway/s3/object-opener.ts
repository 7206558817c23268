/**
 * Objects opened for many requests at once. Engines read one file with thousands of ranges: each of them asks what the path holds *now*, but
 * those that come while a question is on its way share the next one. So no answer is older than
 * the request that it serves, and a master gets from each worker no more than one question at a time for each path.
 *
 * A client that names the ETag of the rest that it has already wants that content and no other: for a while it gets it without a question.
 */

import type { Path } from "../../base/path.ts";
import type { HeadpondFile } from "../../client/file.ts";
import type { Clock } from "../../io/clock.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { objectEtag } from "./object-facts.ts";

/** Within it, a download goes on with the content that it began with, though the path may have another one by now. */
const rememberedMs = 10_000;
const rememberedMax = 10_000;

type Question = {
  readonly answer: Promise<HeadpondFile>;
  /** The next one may begin. */
  readonly over: Promise<void>;
  next: Promise<HeadpondFile> | undefined;
};
type Known = { readonly etag: string; readonly file: HeadpondFile; readonly atMs: number };

export class ObjectOpener {
  readonly #client: GatewayClient;
  readonly #clock: Clock;
  readonly #timeoutMs: number;
  readonly #questions = new Map<Path, Question>();
  /** Oldest first. */
  readonly #known = new Map<Path, Known>();

  constructor(parts: { readonly client: GatewayClient; readonly clock: Clock; readonly timeoutMs: number }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#timeoutMs = parts.timeoutMs;
  }

  /** `ifMatch`: the header of the request. Throws as the client's `open`. */
  async open(path: Path, ifMatch: string | undefined): Promise<HeadpondFile> {
    const known = ifMatch === undefined ? undefined : this.#known.get(path);
    if (known?.etag === ifMatch && known !== undefined && this.#clock.monotonicMs() - known.atMs < rememberedMs) {
      return known.file;
    }
    const question = this.#questions.get(path);
    if (question === undefined) return this.#ask(path);
    question.next ??= question.over.then(() => this.#ask(path));
    return question.next;
  }

  /** What is known of the path is wrong: its bytes are gone. */
  forget(path: Path): void {
    this.#known.delete(path);
  }

  #ask(path: Path): Promise<HeadpondFile> {
    const answer = this.#client.open(path, { timeoutMs: this.#timeoutMs });
    const over = answer.then(
      (file) => this.#remember(path, file),
      () => {},
    );
    const question: Question = { answer, over, next: undefined };
    this.#questions.set(path, question);
    void question.over.then(() => {
      // Otherwise the next question takes its place.
      if (question.next === undefined) this.#questions.delete(path);
    });
    return answer;
  }

  #remember(path: Path, file: HeadpondFile): void {
    this.#known.delete(path);
    this.#known.set(path, { etag: objectEtag(file.descriptor.etag), file, atMs: this.#clock.monotonicMs() });
    for (const oldest of this.#known.keys()) {
      if (this.#known.size <= rememberedMax) break;
      this.#known.delete(oldest);
    }
  }
}
