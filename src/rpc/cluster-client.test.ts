import assert from "node:assert/strict";
import { test } from "node:test";
import { type Address, formatAddress } from "../base/address.ts";
import { HeadpondError } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";
import { silentLogger } from "../io/logger.ts";
import type { Network } from "../io/network.ts";
import { RunningClock } from "../testing/memory/running-clock.ts";
import {
  clientSelf,
  clock,
  network,
  SilentableNetwork,
  startServer,
  type TestHandlers,
  testService,
  until,
} from "../testing/rpc-test-service.ts";
import { ClusterClient, type ClusterClientLimits } from "./cluster-client.ts";

const { echo, add, wait, count } = testService.methods;

function clusterClient(
  addresses: readonly Address[],
  options: {
    readonly limits?: Partial<ClusterClientLimits>;
    readonly follow?: boolean;
    readonly network?: Network;
    readonly clock?: Clock;
    readonly onWait?: (reason: HeadpondError, remainingMs: number) => void;
    readonly token?: () => string;
  } = {},
): ClusterClient & AsyncDisposable {
  const client = new ClusterClient({
    network,
    addresses,
    service: testService,
    self: clientSelf,
    clock,
    logger: silentLogger,
    ...options,
  });
  return Object.assign(client, { [Symbol.asyncDispose]: () => client.close() });
}

/** Three masters of which one leads, or none; each counts what it is asked, and what it did. */
class TestCluster {
  leader: number | undefined;
  /** Whether followers know who leads. */
  hints = true;
  readonly asked = [0, 0, 0];
  readonly done: string[] = [];
  /** Runs at the leader before it answers. */
  onAdd: (to: string) => void | Promise<void> = () => {};
  readonly #servers: Awaited<ReturnType<typeof startServer>>[] = [];

  static async start(leader: number | undefined): Promise<TestCluster> {
    const cluster = new TestCluster();
    cluster.leader = leader;
    for (let i = 0; i < 3; i++) cluster.#servers.push(await startServer(cluster.#handlers(i)));
    return cluster;
  }

  get addresses(): Address[] {
    return this.#servers.map(({ address }) => address);
  }

  #handlers(i: number): Partial<TestHandlers> {
    const lead = (): void => {
      this.asked[i] = (this.asked[i] ?? 0) + 1;
      if (this.leader === i) return;
      const known = this.hints && this.leader !== undefined ? this.addresses[this.leader] : undefined;
      const details = known === undefined ? {} : { details: { leader: formatAddress(known) } };
      throw new HeadpondError("not-leader", `m${i} does not lead`, details);
    };
    const deposed = (): Promise<void> => until(() => this.leader !== i, "it is deposed");
    return {
      echo: () => {
        lead();
        return { text: `m${i}` };
      },
      add: async ({ to, amount }) => {
        lead();
        this.done.push(to);
        await this.onAdd(to);
        return { count: amount };
      },
      count: async function* ({ until: end }) {
        lead();
        for (let n = 0; n < end; n++) {
          if (n === 3) {
            await deposed();
            throw new HeadpondError("not-leader", "deposed");
          }
          yield { count: n };
        }
      },
    };
  }

  async stop(i: number): Promise<void> {
    await this.#servers[i]?.server.close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#servers.map(({ server }) => server.close()));
  }
}

test("a client that asks a follower is sent to the leader, and remembers it", async () => {
  await using cluster = await TestCluster.start(2);
  await using client = clusterClient(cluster.addresses);
  for (let i = 0; i < 5; i++) assert.deepEqual(await client.call(echo, { text: "" }), { text: "m2" });
  assert.deepEqual(cluster.asked, [1, 0, 5]);
  assert.deepEqual(client.target, cluster.addresses[2]);
});

test("a leader outside the addresses given is followed too", async () => {
  await using cluster = await TestCluster.start(2);
  await using client = clusterClient(cluster.addresses.slice(0, 1));
  assert.deepEqual(await client.call(echo, { text: "" }), { text: "m2" });
});

test("without a hint every master is asked in turn", async () => {
  await using cluster = await TestCluster.start(2);
  cluster.hints = false;
  await using client = clusterClient(cluster.addresses);
  assert.deepEqual(await client.call(echo, { text: "" }), { text: "m2" });
  assert.deepEqual(cluster.asked, [1, 1, 1]);
});

test("an election is awaited, until the deadline and no longer", async () => {
  await using cluster = await TestCluster.start(undefined);
  await using client = clusterClient(cluster.addresses);
  await assert.rejects(client.call(add, { to: "a", amount: 1 }, { timeoutMs: 1000 }), {
    code: "not-leader",
    outcome: "none",
  });
  const call = client.call(add, { to: "a", amount: 1 });
  await until(() => cluster.asked.reduce((sum, asked) => sum + asked) > 9, "all were asked several times");
  cluster.leader = 1;
  assert.deepEqual(await call, { count: 1 });
  assert.deepEqual(cluster.done, ["a"]);
});

test("a caller of masters without a majority learns that there is no leader, not which of them was dead", async (t) => {
  await using cluster = await TestCluster.start(undefined);
  await cluster.stop(1);
  await cluster.stop(2);
  const clock = new RunningClock();
  t.after(() => clock.stop());
  await using client = clusterClient(cluster.addresses, { clock });
  for (let timeoutMs = 200; timeoutMs < 210; timeoutMs += 2) {
    await assert.rejects(client.call(echo, { text: "" }, { readOnly: true, timeoutMs }), /no master leads/);
    await assert.rejects(client.call(add, { to: "a", amount: 1 }, { timeoutMs }), /no master leads/);
  }
  cluster.leader = 2;
  await assert.rejects(client.call(echo, { text: "" }, { readOnly: true, timeoutMs: 200 }), /ECONNREFUSED/);
});

test("a last attempt that the deadline cuts short does not hide why the one before it failed", async (t) => {
  const clock = new RunningClock();
  t.after(() => clock.stop());
  const messageAfter = async (first: HeadpondError): Promise<string> => {
    const errors = [first];
    await using server = await startServer({
      echo: () => (errors.length > 0 ? Promise.reject(errors.pop()) : new Promise(() => {})),
    });
    await using client = clusterClient([server.address], { clock });
    const call = client.call(echo, { text: "" }, { readOnly: true, timeoutMs: 2000 });
    const error = await call.catch((thrown: unknown) => thrown);
    assert.ok(error instanceof HeadpondError);
    assert.equal(error.code, "timeout");
    return error.message;
  };
  assert.match(await messageAfter(new HeadpondError("unavailable", "not a member")), /before that: .*not a member/);
  assert.match(await messageAfter(new HeadpondError("not-leader", "a standby")), /before that: no master leads/);
  assert.doesNotMatch(await messageAfter(new HeadpondError("timeout", "too slow")), /before that/);
});

test("a caller waiting for masters learns why, and for how long", async () => {
  const gone = await startServer({});
  await gone[Symbol.asyncDispose]();
  const waits: string[] = [];
  const onWait = (reason: HeadpondError, remainingMs: number): void => {
    assert.ok(remainingMs > 0 && remainingMs <= 200);
    waits.push(reason.message);
  };
  await using client = clusterClient([gone.address], { limits: { timeoutMs: 200 }, onWait });
  // On a busy machine the last attempt may be cut short.
  await assert.rejects(client.call(echo, { text: "" }), { code: /^(unavailable|timeout)$/ });
  assert.match(waits[0] ?? "", new RegExp(formatAddress(gone.address)));
});

test("masters that cannot be reached are skipped", async () => {
  await using cluster = await TestCluster.start(2);
  await cluster.stop(0);
  await using client = clusterClient(cluster.addresses);
  assert.deepEqual(await client.call(echo, { text: "" }), { text: "m2" });
  await cluster.stop(2);
  cluster.leader = 1;
  assert.deepEqual(await client.call(echo, { text: "" }, { readOnly: true }), { text: "m1" });
});

test("a master whose certificate is rejected is skipped; if all are, the caller fails at once", async () => {
  await using cluster = await TestCluster.start(1);
  const bad = new Set([formatAddress(cluster.addresses[0] ?? assert.fail())]);
  const wary: Network = {
    listen: (address, onConnection) => network.listen(address, onConnection),
    connect: async (address, signal) => {
      if (!bad.has(formatAddress(address))) return network.connect(address, signal);
      throw new HeadpondError("unauthenticated", "its certificate has expired", { retryable: true });
    },
  };
  await using client = clusterClient(cluster.addresses, { network: wary });
  assert.deepEqual(await client.call(echo, { text: "" }), { text: "m1" });
  for (const address of cluster.addresses) bad.add(formatAddress(address));
  await using late = clusterClient(cluster.addresses, { network: wary, limits: { timeoutMs: 3_600_000 } });
  for (const options of [{}, { from: "any" as const }]) {
    await assert.rejects(late.call(echo, { text: "" }, options), { code: "unauthenticated", retryable: false });
  }
});

test("a change that may have happened is not repeated unless the caller allows it", async () => {
  await using cluster = await TestCluster.start(0);
  cluster.onAdd = () => {
    if (cluster.done.length > 1) return;
    throw new HeadpondError("unknown-outcome", "m0 lost the lead");
  };
  await using client = clusterClient(cluster.addresses);
  await assert.rejects(client.call(add, { to: "once", amount: 1 }), { code: "unknown-outcome", outcome: "unknown" });
  assert.deepEqual(cluster.done, ["once"]);
  cluster.done.length = 0;
  assert.deepEqual(await client.call(add, { to: "again", amount: 1 }, { retryUnknown: true }), { count: 1 });
  assert.deepEqual(cluster.done, ["again", "again"]);
});

test("a refusal does not reveal the outcome of an earlier attempt", async () => {
  await using cluster = await TestCluster.start(1);
  await using client = clusterClient(cluster.addresses);
  for (const code of ["no-space", "under-store", "internal", "unsupported", "denied", "unauthenticated"] as const) {
    let attempts = 0;
    cluster.onAdd = () => {
      throw new HeadpondError(attempts++ === 0 ? "unknown-outcome" : code, "the disk is full");
    };
    const twice = client.call(add, { to: "x", amount: 1 }, { retryUnknown: true });
    await assert.rejects(twice, { code: "unknown-outcome", outcome: "unknown" });
    // Without an earlier attempt, the refusal is definite.
    await assert.rejects(client.call(add, { to: "x", amount: 1 }, { retryUnknown: true }), { code, outcome: "none" });
  }
  // The state returns the stored result of the first attempt.
  let attempts = 0;
  cluster.onAdd = () => {
    throw new HeadpondError(attempts++ === 0 ? "unknown-outcome" : "already-exists", "x");
  };
  const again = client.call(add, { to: "x", amount: 1 }, { retryUnknown: true });
  await assert.rejects(again, { code: "already-exists", outcome: "none" });
});

test("a connection lost after the request was sent is an unknown outcome; before, it is tried elsewhere", async () => {
  await using cluster = await TestCluster.start(0);
  cluster.onAdd = async () => {
    cluster.leader = 1;
    cluster.onAdd = () => {};
    void cluster.stop(0);
    await new Promise(() => {});
  };
  await using client = clusterClient(cluster.addresses);
  await assert.rejects(client.call(add, { to: "x", amount: 1 }), {
    code: "unknown-outcome",
    message: /^add: it is not known whether it took effect: /,
  });
  assert.deepEqual(await client.call(add, { to: "y", amount: 2 }), { count: 2 });
  assert.deepEqual(cluster.done, ["x", "y"]);
});

test("an attempt at a master that hangs is given up, and a read goes to another", async () => {
  await using hung = await startServer({ echo: () => new Promise(() => {}) });
  await using cluster = await TestCluster.start(0);
  await using client = clusterClient([hung.address, ...cluster.addresses], { limits: { attemptTimeoutMs: 50 } });
  assert.deepEqual(await client.call(echo, { text: "" }, { readOnly: true }), { text: "m0" });
});

test("a long operation gets the whole call's timeout, and is sent once", async () => {
  let asked = 0;
  await using slow = await startServer({
    echo: async ({ text }) => {
      asked++;
      await clock.sleep(150);
      return { text };
    },
  });
  await using client = clusterClient([slow.address], { limits: { attemptTimeoutMs: 20 } });
  assert.deepEqual(await client.call(echo, { text: "done" }, { readOnly: true, isLong: true }), { text: "done" });
  assert.equal(asked, 1);
});

test("the search for a leader has a shorter timeout than a long operation", async () => {
  const gone = await startServer({});
  await gone[Symbol.asyncDispose]();
  await using client = clusterClient([gone.address], { limits: { timeoutMs: 100 } });
  const asked = client.call(echo, { text: "" }, { readOnly: true, isLong: true, timeoutMs: 3_600_000 });
  await assert.rejects(asked, { code: "unavailable" });
});

test("a deadline that passes is a timeout for a read and an unknown outcome for a change", async () => {
  await using hung = await startServer({ wait: () => new Promise(() => {}) });
  await using client = clusterClient([hung.address]);
  const timeoutMs = 60;
  await assert.rejects(client.call(wait, { text: "" }, { timeoutMs, readOnly: true }), {
    code: "timeout",
    outcome: "none",
  });
  await assert.rejects(client.call(wait, { text: "" }, { timeoutMs, retryUnknown: true }), { code: "unknown-outcome" });
  await assert.rejects(client.call(wait, { text: "" }, { timeoutMs }), { code: "unknown-outcome" });
});

test("an overloaded master is asked again, not before the time it named", async () => {
  const askedMs: number[] = [];
  await using server = await startServer({
    echo: ({ text }) => {
      askedMs.push(clock.monotonicMs());
      if (askedMs.length < 3) throw new HeadpondError("overloaded", "busy", { details: { retryAfterMs: 40 } });
      return { text };
    },
  });
  await using client = clusterClient([server.address]);
  await client.call(echo, { text: "" });
  const [first = 0, second = 0, third = 0] = askedMs;
  // Timers may fire a millisecond early.
  assert(second - first >= 39 && third - second >= 39, `asked at ${askedMs.join(", ")}`);
  askedMs.length = 0;
  await assert.rejects(client.call(echo, { text: "" }, { timeoutMs: 30 }), { code: "overloaded" });
  assert.equal(askedMs.length, 1);
});

test("an answer that no retry would change is given at once", async () => {
  let asked = 0;
  await using server = await startServer({
    add: () => {
      asked++;
      throw new HeadpondError("not-empty", "/a: has children");
    },
  });
  await using client = clusterClient([server.address]);
  await assert.rejects(client.call(add, { to: "/a", amount: 1 }, { retryUnknown: true }), { code: "not-empty" });
  assert.equal(asked, 1);
});

test("the search for a leader has a shorter timeout than a long operation", async () => {
  const gone = await startServer({});
  await gone[Symbol.asyncDispose]();
  await using client = clusterClient([gone.address], { limits: { timeoutMs: 100 } });
  const asked = client.call(echo, { text: "" }, { readOnly: true, isLong: true, timeoutMs: 3_600_000 });
  await assert.rejects(asked, { code: "unavailable" });
});

test("a client that does not follow asks the first address only", async () => {
  await using cluster = await TestCluster.start(2);
  await using client = clusterClient(cluster.addresses, { follow: false });
  await assert.rejects(client.call(echo, { text: "" }), { code: "not-leader" });
  assert.deepEqual(cluster.asked, [1, 0, 0]);
});

test("a client that does not follow never reports a change as refused that may have happened", async () => {
  await using cluster = await TestCluster.start(0);
  cluster.onAdd = () => {
    cluster.leader = undefined;
    throw new HeadpondError("unknown-outcome", "m0 lost the lead");
  };
  await using client = clusterClient(cluster.addresses, { follow: false });
  const changed = client.call(add, { to: "x", amount: 1 }, { retryUnknown: true });
  await assert.rejects(changed, { code: "unknown-outcome", outcome: "unknown" });
  assert.deepEqual(cluster.done, ["x"]);
  // Nothing was attempted before: the refusal stands.
  const refused = client.call(add, { to: "y", amount: 1 }, { retryUnknown: true });
  await assert.rejects(refused, { code: "not-leader", outcome: "none" });
});

test("a signal ends a call that is waiting for a leader", async () => {
  await using cluster = await TestCluster.start(undefined);
  await using client = clusterClient(cluster.addresses, { limits: { retryMinMs: 20_000, retryMaxMs: 20_000 } });
  const controller = new AbortController();
  const call = client.call(add, { to: "a", amount: 1 }, { signal: controller.signal });
  await until(() => cluster.asked.every((asked) => asked === 1), "all were asked");
  // The last answer is in flight; once it is here, the client waits for ten seconds and more.
  await clock.sleep(300);
  controller.abort();
  await assert.rejects(call, { code: "cancelled", outcome: "none" });
  assert.deepEqual(cluster.asked, [1, 1, 1]);
});

test("masters that name each other as leader are asked with waits between, until the deadline", async (t) => {
  const addresses: Address[] = [];
  let asked = 0;
  const blame = (other: number) => ({
    echo: () => {
      asked++;
      throw new HeadpondError("not-leader", "not me", {
        details: { leader: formatAddress(addresses[other] as Address) },
      });
    },
  });
  await using first = await startServer(blame(1));
  await using second = await startServer(blame(0));
  addresses.push(first.address, second.address);
  const clock = new RunningClock();
  t.after(() => clock.stop());
  await using client = clusterClient(addresses, { clock });
  await assert.rejects(client.call(echo, { text: "" }, { timeoutMs: 200 }), { code: "not-leader" });
  assert(asked > 3 && asked < 30, `${asked} attempts`);
});

test("a stream is opened at the leader, and failures after its first item reach the caller", async () => {
  await using cluster = await TestCluster.start(1);
  await using client = clusterClient(cluster.addresses);
  const items: number[] = [];
  for await (const item of client.openStream(count, { until: 3 })) items.push(item.count);
  assert.deepEqual(items, [0, 1, 2]);
  const read = async (): Promise<void> => {
    for await (const item of client.openStream(count, { until: 10 })) {
      items.push(item.count);
      cluster.leader = 2;
    }
  };
  await assert.rejects(read(), { code: "not-leader", message: "deposed" });
  assert.deepEqual(items, [0, 1, 2, 0, 1, 2]);
});

test("a stream of progress begins again at the next leader", async () => {
  await using cluster = await TestCluster.start(1);
  await using client = clusterClient(cluster.addresses);
  const items: number[] = [];
  for await (const item of client.openStream(count, { until: 5 }, { mayRestart: true })) {
    items.push(item.count);
    cluster.leader = 2;
    if (items.length === 5) break;
  }
  assert.deepEqual(items, [0, 1, 2, 0, 1]);
});

test("a leader that vanished is abandoned in time to find another", async () => {
  const silentable = new SilentableNetwork();
  await using cluster = await TestCluster.start(0);
  await using client = clusterClient(cluster.addresses.slice(0, 1), {
    network: silentable,
    limits: { busyPingIntervalMs: 30, pingTimeoutMs: 30 },
  });
  await client.call(echo, { text: "" });
  silentable.silent = true;
  const call = client.call(echo, { text: "" }, { readOnly: true });
  await clock.sleep(20);
  await until(() => silentable.connects > 1, "it connects again");
  silentable.silent = false;
  assert.deepEqual(await call, { text: "m0" });
});

test("a refused token is fetched again, and all concurrent calls continue", async () => {
  let good = "first";
  let asked = 0;
  const { server, address } = await startServer({
    echo: async ({ text }, { peer }) => {
      // So that all of them have been sent before the first is refused.
      await clock.sleep(1);
      if (peer.token !== good) throw new HeadpondError("unauthenticated", `${peer.token} has expired`);
      return { text };
    },
  });
  let given = good;
  const token = (): string => {
    asked++;
    return given;
  };
  await using client = clusterClient([address], { token });
  assert.equal((await client.call(echo, { text: "a" })).text, "a");
  assert.equal(asked, 1);
  good = given = "second";
  const texts = ["b", "c", "d"];
  const replies = await Promise.all(texts.map((text) => client.call(echo, { text })));
  assert.deepEqual(
    replies.map(({ text }) => text),
    texts,
  );
  good = "third";
  await assert.rejects(client.call(echo, { text: "e" }), { code: "unauthenticated" });
  await server.close();
});

test("a change with an unknown outcome is reported as such also when no newer token is available", async () => {
  let attempts = 0;
  const { server, address } = await startServer({
    add: () => {
      throw new HeadpondError(attempts++ === 0 ? "unknown-outcome" : "unauthenticated", "x");
    },
  });
  let asked = 0;
  const token = (): string => {
    if (asked++ > 0) throw new HeadpondError("invalid", "the token's file is gone");
    return "first";
  };
  await using client = clusterClient([address], { token });
  const change = client.call(add, { to: "x", amount: 1 }, { retryUnknown: true });
  await assert.rejects(change, { code: "unknown-outcome", message: /the token's file is gone/u });
  await server.close();
});
