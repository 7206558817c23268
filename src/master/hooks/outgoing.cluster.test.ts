import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, it } from "node:test";
import type { Path } from "../../base/path.ts";
import { readSigned } from "../../io/http/webhook-signature.ts";
import type { HookStatus, NewHook } from "../../rpc/hook-schemas.ts";
import { masterService } from "../../rpc/master-service.ts";
import { addHook, type MadeUpWorld, type Sent, signingSecret, startHooked } from "../../testing/fixtures/hooks.ts";
import { eventually, type TestMaster } from "../../testing/fixtures/master.ts";
import type { Notice } from "../state/notices.ts";

const { methods } = masterService;
const path = "/models/acme/tiny" as Path;
const ready = (commit = "1"): Notice => ({ kind: "ready", path, commit, places: ["aws/us-east-1"] });
const receiver = (more: Partial<Extract<NewHook, { direction: "out" }>> = {}): NewHook => ({
  direction: "out",
  url: "https://example.org/headpond?key=hidden",
  secret: signingSecret,
  on: ["ready", "failed"],
  ...more,
});
const bodyOf = ({ text }: Sent): Record<string, unknown> => JSON.parse(text) as Record<string, unknown>;
const idOf = ({ headers }: Sent): string => headers?.["webhook-id"] ?? "";

describe("a webhook receiver", () => {
  let test: TestMaster;
  let world: MadeUpWorld;
  beforeEach(async () => {
    ({ test, world } = await startHooked());
  });
  afterEach(() => test.close());

  const status = async (name = "alerts"): Promise<HookStatus | undefined> =>
    (await test.client.call(methods.hooks, {})).hooks.find((hook) => hook.name === name);
  const arrived = (count: number): Promise<true> =>
    eventually(`${count} messages`, () => (world.sent.length >= count ? true : undefined));

  it("gets the events that it subscribed to, signed as Standard Webhooks specifies", async () => {
    await addHook(test, "alerts", receiver());
    const startSeconds = Math.floor(test.clock.wallMs() / 1000);
    test.master.notices.emit({ kind: "published", path, commit: "1" });
    test.master.notices.emit(ready());
    await arrived(1);
    const [sent] = world.sent as [Sent];
    assert.equal(sent.url, "https://example.org/headpond?key=hidden");
    const { type, data } = bodyOf(sent);
    assert.deepEqual([type, data], ["model.ready", { path, commit: "1", places: ["aws/us-east-1"] }]);
    const signed = readSigned(signingSecret, sent.headers ?? {}, Buffer.from(sent.text));
    const seconds = signed?.timestampSeconds ?? 0;
    assert.ok(seconds >= startSeconds && seconds <= test.clock.wallMs() / 1000);
    assert.equal(readSigned(signingSecret, sent.headers ?? {}, Buffer.from(`${sent.text} `)), undefined);
    const { state, url, waiting } = await eventually("the status", async () => {
      const now = await status();
      return now?.state === "ok" && now.waiting === 0 ? now : undefined;
    });
    assert.deepEqual([state, url, waiting], ["ok", "https://example.org/…", 0]);
  });

  it("that fails gets the same message again, later ones meanwhile, and holds up no other", async () => {
    await addHook(test, "alerts", receiver());
    await addHook(test, "chat", receiver({ url: "https://chat.example.org/", format: "text" }));
    let failures = 2;
    world.answer = ({ url }) => ({ status: String(url).includes("chat") || failures-- <= 0 ? 204 : 500 });
    test.master.notices.emit(ready("1"));
    await arrived(2);
    assert.deepEqual(world.sent.filter(({ url }) => String(url).includes("chat")).map(bodyOf), [
      { text: `${path} is READY in aws/us-east-1` },
    ]);
    assert.equal(
      (
        await eventually("a failure", async () => {
          const now = await status();
          return now?.state === "failing" ? now : undefined;
        })
      ).last,
      "status 500",
    );
    await eventually("it is taken", async () => ((await status())?.state === "ok" ? true : undefined));
    const ids = world.sent.filter(({ url }) => !String(url).includes("chat")).map(idOf);
    assert.deepEqual([ids.length, new Set(ids).size], [3, 1]);
  });

  it("gets undelivered events from the next leader, under the same id, and no delivered one twice", async () => {
    await addHook(test, "alerts", receiver());
    test.master.notices.emit(ready("1"));
    await eventually("it is taken", async () => ((await status())?.state === "ok" ? true : undefined));
    world.answer = () => ({ status: 503 });
    test.master.notices.emit(ready("2"));
    await arrived(2);
    await test.restart();
    const before = world.sent.length;
    world.answer = () => ({ status: 200 });
    // A new leader does not know whether they were delivered.
    for (const commit of ["1", "2", "3"]) test.master.notices.emit(ready(commit));
    await eventually(
      "all",
      async () => ((await status())?.waiting === 0 && world.sent.length >= before + 2) || undefined,
    );
    const commits = world.sent.slice(before).map((sent) => (bodyOf(sent)["data"] as { commit: string }).commit);
    assert.deepEqual(commits.toSorted(), ["2", "3"]);
    assert.equal(idOf(world.sent[1] as Sent), idOf(world.sent[before] as Sent));
  });

  it("gets events only for the models that it names", async () => {
    await addHook(test, "alerts", receiver({ match: "acme/*" }));
    test.master.notices.emit({ kind: "failed", path: "/models/other/tiny" as Path, reason: "no room" });
    test.master.notices.emit(ready());
    await arrived(1);
    assert.equal(bodyOf(world.sent[0] as Sent)["type"], "model.ready");
    await assert.rejects(addHook(test, "bad", receiver({ match: "[a" })), { code: "invalid" });
  });

  it("gets budget events in dollars and in bytes", async () => {
    await addHook(test, "alerts", receiver({ on: ["budget"], format: "text" }));
    const budget = { kind: "budget", budget: "oregon", spentDollars: 0, limitDollars: 0 } as const;
    test.master.notices.emit({ ...budget, spentDollars: 80.5, limitDollars: 100, state: "near" });
    test.master.notices.emit({ ...budget, spentBytes: 2 ** 41, limitBytes: 2 ** 40, state: "over" });
    await arrived(2);
    assert.deepEqual(
      world.sent.map((sent) => bodyOf(sent)["text"]),
      ["budget oregon: $80.50 of $100.00 are spent", "budget oregon: 2 TiB of 1 TiB are spent, it is over"],
    );
  });

  it("that answers 410 gets nothing more", async () => {
    await addHook(test, "alerts", receiver());
    world.answer = () => ({ status: 410 });
    test.master.notices.emit(ready("1"));
    await eventually("it is gone", async () => ((await status())?.state === "gone" ? true : undefined));
    test.master.notices.emit(ready("2"));
    assert.equal(world.sent.length, 1);
    assert.equal((await status())?.waiting, 0);
  });

  it("can be tested, and is forgotten when it is removed", async () => {
    await addHook(test, "alerts", receiver());
    const good = await test.client.call(methods.testHook, { name: "alerts" });
    assert.deepEqual(good, { ok: true, message: "https://example.org/…: status 200" });
    world.answer = () => ({ status: 404 });
    assert.equal((await test.client.call(methods.testHook, { name: "alerts" })).ok, false);
    test.master.notices.emit(ready());
    await arrived(3);
    await test.client.call(methods.setHook, { name: "alerts" });
    assert.equal(await status(), undefined);
    assert.deepEqual(test.namespace.documents.settings("hook", 10), []);
  });

  it("is refused if its URL is invalid or contains a password", async () => {
    for (const url of ["example.org", "ftp://example.org/", "https://me:secret@example.org/"]) {
      await assert.rejects(addHook(test, "alerts", receiver({ url })), (error: Error) => {
        assert.ok(!error.message.includes("secret@"), error.message);
        return true;
      });
    }
  });
});
