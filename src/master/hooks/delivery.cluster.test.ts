import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { silentLogger } from "../../io/logger.ts";
import { MadeUpWorld, signingSecret } from "../../testing/fixtures/hooks.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Delivery } from "./delivery.ts";
import { type DeliveryState, type Outbox, type OutboxMessage, outboxMessageOf } from "./outbox.ts";

const hour = 3600_000;

/** A receiver's delivery over a journal in memory. */
function deliver() {
  const clock = new ManualClock();
  const world = new MadeUpWorld();
  const kept = new Map<string, OutboxMessage>();
  let reported: DeliveryState | undefined;
  const outbox = {
    messages: () => [...kept.values()],
    deliveryState: () => reported,
    add: async (_hook: string, message: OutboxMessage) => void kept.set(message.id, message),
    remove: async (_hook: string, { id }: OutboxMessage) => void kept.delete(id),
    setDeliveryState: async (_hook: string, now: DeliveryState | undefined) => void (reported = now),
  } as unknown as Outbox;
  const delivery = new Delivery({
    name: "alerts",
    hook: { direction: "out", sealed: "", shownUrl: "", on: ["ready"], format: "json" },
    receiver: () => ({ url: "https://example.org/", secret: signingSecret }),
    outbox,
    outside: world,
    clusterMs: () => clock.wallMs(),
    nowMs: () => clock.wallMs(),
    count: () => {},
    random: new Random(1),
    clock,
    logger: silentLogger,
    signal: new AbortController().signal,
  });
  const add = (commit: string): Promise<void> =>
    delivery.add(outboxMessageOf({ kind: "ready", path: "/m" as never, commit, places: [] }, clock.wallMs()));
  const commits = (): string[] =>
    world.sent.map(({ text }) => (JSON.parse(text) as { data: { commit: string } }).data.commit);
  return { clock, world, kept, delivery, add, commits };
}

test("an unreachable receiver is retried with backoff for a day, and then the message is dropped", async () => {
  const { clock, world, kept, delivery, add } = deliver();
  world.answer = () => ({ status: 502 });
  await add("1");
  await clock.advance(hour);
  const inFirstHour = world.sent.length;
  assert.ok(inFirstHour > 12 && inFirstHour < 40, `${inFirstHour} attempts`);
  assert.equal(kept.size, 1);
  await clock.advance(24 * hour);
  assert.deepEqual([kept.size, delivery.waiting, delivery.state?.givenUp], [0, 0, 1]);
});

test("a message that is never accepted does not block later ones", async () => {
  const { clock, world, add, commits } = deliver();
  world.answer = ({ text }) => ({ status: text.includes('"bad"') ? 400 : 200 });
  for (const commit of ["bad", "1", "2"]) await add(commit);
  await clock.advance(10_000);
  assert.deepEqual(
    commits().filter((commit) => commit !== "bad"),
    ["1", "2"],
  );
});

test("a receiver's Retry-After is honoured", async () => {
  const { clock, world, add } = deliver();
  world.answer = () => ({ status: 429, headers: { "retry-after": "120" } });
  await add("1");
  await clock.advance(119_000);
  assert.equal(world.sent.length, 1);
  await clock.advance(2000);
  assert.equal(world.sent.length, 2);
});

test("beyond a thousand waiting messages, the oldest are dropped", async () => {
  const { world, kept, delivery, add } = deliver();
  world.answer = () => new Promise(() => {});
  for (let n = 0; n < 1005; n++) await add(String(n));
  assert.deepEqual([kept.size, delivery.waiting, delivery.state?.givenUp], [1000, 1000, 5]);
});
