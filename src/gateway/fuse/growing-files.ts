/**
 * Lets a reader follow a file that only grows, such as a log. The kernel asks for the attributes at fstat, and at a read
 * that reaches the end. If the path then has a longer file that begins with the reader's bytes, the reader gets that.
 * The bytes are compared, so it does not matter who has written the file, or how.
 */

import { ignoring } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { Nodes } from "./nodes.ts";
import type { Content, ContentSource, OpenContent } from "./open-files.ts";
import { transferBytesMax } from "./protocol.ts";
import { replyHeaderBytes } from "./replies.ts";
import type { CallContext } from "./session.ts";
import { contentOf, type Entry, type Tree } from "./tree.ts";

export type GrowingFilesParts = {
  readonly nodes: Nodes;
  readonly tree: Pick<Tree, "lookup" | "open">;
  readonly contents: Pick<ContentSource, "open">;
  readonly clock: Clock;
  /** The shortest time between two checks of one file. */
  readonly intervalMs: number;
};

const growthLimits = {
  /** A reader follows a file that is no larger when it opens it. */
  openedBytesMax: 64 * MiB,
  /** Without `-o live`, a file that has not changed for this long gets passthrough, and its readers do not follow it. */
  quietMs: 24 * 3_600_000,
  /** A call gets the old size after this time, so that no reader waits for an outage. The check continues. */
  waitMs: 1000,
} as const;

type Follower = {
  checkedMs: number;
  /** Resolves when the running check has ended, or is overdue. */
  checking?: Promise<void> | undefined;
  /** A content that does not continue the reader's. */
  refused?: string;
};

export class GrowingFiles {
  readonly #parts: GrowingFilesParts;
  readonly #followers = new WeakMap<object, Follower>();

  constructor(parts: GrowingFilesParts) {
    this.#parts = parts;
  }

  /** Such a file is opened without passthrough, which would tie its readers to one content. */
  expectsGrowth({ isImmutable, sizeBytes, modifiedMs }: Entry, isLive: boolean): boolean {
    if (isImmutable === true || sizeBytes > growthLimits.openedBytesMax) return false;
    return isLive || this.#parts.clock.wallMs() - modifiedMs < growthLimits.quietMs;
  }

  /** Undefined if there is nothing to wait for. Never rejects. */
  follow(node: number, open: OpenContent, signal: AbortSignal): Promise<void> | undefined {
    const { clock, intervalMs } = this.#parts;
    const known = this.#followers.get(open.owner);
    if (known === undefined && open.sizeBytes > growthLimits.openedBytesMax) return undefined;
    const follower = known ?? { checkedMs: Number.NEGATIVE_INFINITY };
    if (follower.checking !== undefined || clock.monotonicMs() < follower.checkedMs + intervalMs)
      return follower.checking;
    const { promise, resolve } = Promise.withResolvers<void>();
    const timer = clock.timer(growthLimits.waitMs, resolve);
    this.#followers.set(open.owner, Object.assign(follower, { checkedMs: clock.monotonicMs(), checking: promise }));
    // After a failure the reader keeps what it has, until the next check.
    void this.#check(node, open, follower, signal)
      .catch(() => {})
      .then(() => {
        timer.clear();
        follower.checking = undefined;
        resolve();
      });
    return promise;
  }

  async #check(node: number, open: OpenContent, follower: Follower, signal: AbortSignal): Promise<void> {
    const { nodes, tree, contents } = this.#parts;
    const { path, detached } = nodes.get(node);
    const isCandidate = ({ content, sizeBytes }: { readonly content?: string; readonly sizeBytes: number }): boolean =>
      content !== undefined && content !== follower.refused && content !== open.older && sizeBytes > open.sizeBytes;
    if (detached === "removed") return;
    const entry = await tree.lookup(path, signal);
    if (!isCandidate(entry)) return;
    const opened = await tree.open(path, signal);
    const { content, sizeBytes } = contentOf(opened);
    if (!isCandidate({ content, sizeBytes })) return;
    // No node: these reads must not fill the kernel's pages.
    const longer = contents.open(opened, path, 0);
    const isLonger = await beginsWith(longer, open, signal).finally(() => longer.close());
    if (!isLonger) follower.refused = content;
    if (!isLonger || nodes.find(node)?.path !== path) return;
    await open.grow(opened, () => {
      nodes.update(node, { sizeBytes, modifiedMs: entry.modifiedMs });
      // The kernel may not have the new size yet, so later opens must not use this node.
      if (nodes.idOf(path) === node) nodes.detach(path, "replaced");
    });
  }
}

/** Prefers the digest of `start`, whose bytes the store no longer has. */
async function beginsWith(longer: Pick<Content, "read">, start: OpenContent, signal: AbortSignal): Promise<boolean> {
  const { opened, sizeBytes } = start;
  const known = opened !== undefined && "file" in opened ? opened.file.digest : undefined;
  const wanted =
    known?.algorithm === "sha256"
      ? known.value
      : await digestOf(start, sizeBytes, signal).catch(ignoring("version-mismatch", "not-found"));
  return wanted !== undefined && wanted === (await digestOf(longer, sizeBytes, signal));
}

async function digestOf(content: Pick<Content, "read">, sizeBytes: number, signal: AbortSignal): Promise<string> {
  const call = { signal, retrying: (step) => step() } satisfies Partial<CallContext> as CallContext;
  const digest = new Digest("sha256");
  for (let at = 0; at < sizeBytes; at += transferBytesMax) {
    const { reply, after } = await content.read(at, Math.min(transferBytesMax, sizeBytes - at), call);
    digest.update(reply.subarray(replyHeaderBytes));
    after?.(true);
  }
  return digest.hex();
}
