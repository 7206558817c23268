import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { GiB, MiB } from "../../base/units.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { bodyOf } from "../../testing/contracts/under-store.ts";
import { PartUploads, partLimits, partSizeFor, type SendPart } from "./part-uploads.ts";

/** Sleeps take no real time. */
class SkippingClock extends NodeClock {
  nowMs = 0;
  override monotonicMs(): number {
    return this.nowMs;
  }
  override async sleep(durationMs: number): Promise<void> {
    this.nowMs += durationMs;
    await this.nextTurn();
  }
}

async function upload<Sent>(uploads: PartUploads, partCount: number, send: SendPart<Sent>) {
  await using body = uploads.split("key", { body: bodyOf("x".repeat(partCount)), stallTimeoutMs: 60_000 }, 1);
  return await body.send(body.parts, send);
}

test("parts are small enough to use all connections, and large enough for the store's limits", () => {
  const sizes = [undefined, 20 * MiB, 128 * MiB, 5 * GiB, 1000 * GiB];
  assert.deepEqual(
    sizes.map((size) => Math.ceil(partSizeFor(size, 16 * MiB, 10_000) / MiB)),
    [16, 5, 8, 16, 103],
  );
});

test("one file gets many connections, and many files share those of the mount", async () => {
  const clock = new SkippingClock();
  const uploads = new PartUploads({ clock });
  for (const [length, expected] of [
    [1, partLimits.perFileMax],
    [8, partLimits.perMountMax],
  ] as const) {
    let [active, most] = [0, 0];
    const send = async (): Promise<void> => {
      most = Math.max(most, ++active);
      await clock.nextTurn();
      active--;
    };
    await Promise.all(Array.from({ length }, () => upload(uploads, 48, send)));
    assert.equal(most, expected);
  }
});

test("a failed part is sent again until the store has taken none for the whole timeout", async () => {
  const clock = new SkippingClock();
  const uploads = new PartUploads({ clock });
  const stored: number[] = [];
  const failingUntil =
    (endMs: number): SendPart<void> =>
    async (_part, number) => {
      if (number === 2 && clock.nowMs < endMs) throw new HeadpondError("under-store", "status 500");
      stored.push(number);
    };
  await upload(uploads, 3, failingUntil(50_000));
  assert.deepEqual(stored, [1, 3, 2]);
  await assert.rejects(upload(uploads, 3, failingUntil(Infinity)), /status 500/);
});

test("a failed part keeps its bytes until it has been sent again", async () => {
  const clock = new SkippingClock();
  const bytes = Uint8Array.from({ length: 200 }, (_, i) => i);
  await using body = new PartUploads({ clock }).split("key", { body: bodyOf(bytes, 1), stallTimeoutMs: 60_000 }, 2);
  const failed = new Set<number>();
  const sent = await body.send(body.parts, async (part, number) => {
    if (number % 3 !== 0 || failed.has(number)) return [...part];
    failed.add(number);
    throw new HeadpondError("under-store", "status 500");
  });
  assert.deepEqual(sent.flat(), [...bytes]);
});

test("a full store gets no part twice", async () => {
  const sent: number[] = [];
  const refuse: SendPart<void> = async (_part, number) => {
    sent.push(number);
    throw new HeadpondError("no-space", "status 507");
  };
  await assert.rejects(upload(new PartUploads({ clock: new SkippingClock() }), 3, refuse), { code: "no-space" });
  assert.deepEqual(sent, [...new Set(sent)]);
});
