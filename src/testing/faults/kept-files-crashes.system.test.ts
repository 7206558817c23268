/** Workers are killed one after the other while files are written, replaced and removed in a mount without a store. Nothing acknowledged is lost. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { toHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { withCluster } from "../processes/cluster.ts";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";

const seed = testSeed();
const rounds = Number(process.env["ROUNDS"] ?? 6);
console.log(`SEED=${seed} ROUNDS=${rounds}`);
const writers = 4;
const pathsOfEach = 6;

/** What a path may hold: one content, or several when the fate of the last change is not known. Undefined: nothing. */
type Fates = Map<string, readonly (Buffer | undefined)[]>;

async function read(client: HeadpondClient, path: string): Promise<Buffer | undefined> {
  try {
    const file = await client.open(path);
    const parts: Uint8Array[] = [];
    for await (const part of file.stream()) parts.push(Uint8Array.from(part));
    return Buffer.concat(parts);
  } catch (error) {
    if (toHeadpondError(error).code === "not-found") return undefined;
    throw error;
  }
}

/** Changes its own paths until it is told to stop; never two at once. */
async function change(
  client: HeadpondClient,
  fates: Fates,
  random: Random,
  self: number,
  stop: AbortSignal,
): Promise<number> {
  let acknowledged = 0;
  while (!stop.aborted) {
    const path = `/runs/w${self}/f${random.between(0, pathsOfEach - 1)}`;
    const before = fates.get(path) ?? [undefined];
    const isRemoval = random.between(0, 5 - 1) === 0;
    const next = isRemoval
      ? undefined
      : Buffer.from(random.bytes(random.between(0, 4 - 1) === 0 ? 5 * MiB + 7 : 1 + random.between(0, 70_000 - 1)));
    try {
      if (next === undefined) await client.remove(path);
      else await client.write(path, next);
      fates.set(path, [next]);
      acknowledged++;
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      // Refused changes change nothing; of the others it is not known.
      if (error.outcome === "unknown") fates.set(path, [...before, next]);
      else if (error.code === "not-found") fates.set(path, before.includes(undefined) ? [undefined] : before);
      await sleep(20);
    }
  }
  return acknowledged;
}

async function check(client: HeadpondClient, fates: Fates): Promise<void> {
  for (const [path, allowed] of fates) {
    let seen: Buffer | undefined;
    let failure: unknown = "never asked";
    for (const endMs = Date.now() + 60_000; failure !== undefined && Date.now() < endMs;) {
      try {
        seen = await read(client, path);
        failure = undefined;
      } catch (error) {
        failure = error;
        await sleep(200);
      }
    }
    assert.equal(failure, undefined, `${path} cannot be read`);
    const isAllowed = allowed.some((one) => (one === undefined ? seen === undefined : seen?.equals(one) === true));
    assert.ok(
      isAllowed,
      `${path} has ${seen?.length} bytes that nobody was told of; allowed: ${allowed.map((one) => one?.length)}`,
    );
  }
}

test("workers are killed in turn while workers:// files are written", {
  skip: releaseOnly,
  timeout: 590_000,
}, async () => {
  await withCluster(4, async (cluster) => {
    await using client = connect({ masters: cluster.masterAddress });
    await client.mount("/runs", "workers://");
    const random = new Random(seed);
    const fates: Fates = new Map();
    let acknowledged = 0;
    for (let round = 0; round < rounds; round++) {
      const stop = new AbortController();
      const changing = Array.from({ length: writers }, (_, self) =>
        change(client, fates, new Random(random.between(0, 2 ** 31 - 1)), self, stop.signal),
      );
      try {
        await sleep(500 + random.between(0, 1500 - 1));
        const killed = random.between(0, cluster.workers.length - 1);
        if (round % 3 === 2) await cluster.restartMaster();
        await cluster.restartWorker(killed);
        await sleep(random.between(0, 1000 - 1));
      } finally {
        stop.abort();
      }
      for (const count of await Promise.all(changing)) acknowledged += count;
      await check(client, fates);
    }
    assert.ok(acknowledged > rounds * writers, `${acknowledged} changes`);
    console.log(`${acknowledged} changes were acknowledged, ${fates.size} files looked at each time`);
  });
});
