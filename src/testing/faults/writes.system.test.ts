/**
 * Linearizability of object contents with real processes: three masters, three workers with an S3 gateway each, and
 * mounts of `workers://`, `file://` and a real S3 server. Clients disconnect, and workers and leaders are killed.
 */

import assert from "node:assert/strict";
import { mkdir, readdir } from "node:fs/promises";
import http from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../../base/random.ts";
import { connect } from "../../client/connect.ts";
import { History } from "../linearizability/history.ts";
import { checkLinearizable } from "../linearizability/linearizability.ts";
import type { Operation } from "../linearizability/model.ts";
import {
  contentOf,
  type ObjectInput,
  type ObjectOutput,
  objectModel,
  valueOf,
} from "../linearizability/object-model.ts";
import { withMasters } from "../processes/cluster.ts";
import { findS3Server, startS3Server } from "../processes/s3-server.ts";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { signHead } from "../signed-s3-requests.ts";
import { plantedEnvironment } from "../simulators/planted-process.ts";
import { writeMutations } from "../simulators/write-simulator-mutations.ts";
import { archiveThroughCrashes } from "./write-back-crashes.ts";

const seed = testSeed();
const rounds = Number(process.env["ROUNDS"] ?? 1);
console.log(`SEED=${seed} ROUNDS=${rounds}`);
const keys = ["runs", "disk", "bucket"].flatMap((mount) => [`/${mount}/a`, `/${mount}/d/b`]);

type Response = { readonly status: number; readonly etag: string | undefined; readonly body: Buffer };
/** The body is sent in two halves. `leaveAfterMs` counts from the start, so the client may leave at any step. */
type Manner = { readonly pauseMs: number; readonly leaveAfterMs?: number };

/** Undefined: no complete response. */
function send(
  endpoint: string,
  method: string,
  key: string,
  given: Record<string, string>,
  body: Buffer,
  manner: Manner,
) {
  const { headers } = signHead(method, endpoint, key, {
    body,
    headers: { ...given, "content-length": `${body.length}` },
  });
  return new Promise<Response | undefined>((resolve) => {
    const signal = AbortSignal.timeout(manner.leaveAfterMs ?? 60_000);
    const request = http.request(`${endpoint}${key}`, { method, headers, signal, agent: false }, (response) => {
      const {
        statusCode: status = 0,
        headers: { etag },
      } = response;
      response.toArray().then(
        (parts) => resolve({ status, etag, body: Buffer.concat(parts) }),
        () => resolve(undefined),
      );
    });
    request.on("error", () => resolve(undefined));
    request.write(body.subarray(0, body.length >> 1));
    void sleep(manner.pauseMs).then(() => request.end(body.subarray(body.length >> 1)));
  });
}

class Clients {
  readonly history = new History<ObjectInput, ObjectOutput>();
  readonly #endpoints: readonly string[];
  readonly #random = new Random(seed);
  /** The last content that any client has seen of each key, and the ETags of all contents. */
  readonly #seen = new Map<string, string>();
  readonly #etags = new Map<string, string>();
  #values = 0;

  constructor(endpoints: readonly string[]) {
    this.#endpoints = endpoints;
  }

  async run(stop: AbortSignal, among = keys): Promise<void> {
    const random = this.#random;
    while (!stop.aborted) {
      const key = random.pick(among);
      const kind = random.pick(["put", "put", "put", "put", "get", "get", "get", "get", "delete"] as const);
      const ifValue = random.chance(0.4) ? this.#seen.get(key) : undefined;
      const condition = ifValue === undefined ? undefined : { ifValue };
      const put = { value: `v${++this.#values}`, ...(condition ?? { ifAbsent: random.chance(0.25) }) };
      const pauseMs = kind === "put" ? random.pick([0, 0, 30, 300]) : 0;
      const leaving = kind === "put" && random.chance(0.15) ? { leaveAfterMs: random.between(1, pauseMs + 60) } : {};
      const input =
        kind === "put" ? { kind, key, ...put } : kind === "get" ? { kind, key } : { kind, key, ...condition };
      await this.operate(random.pick(this.#endpoints), input, { pauseMs, ...leaving });
      await sleep(random.between(20, 120));
    }
  }

  async operate(endpoint: string, input: ObjectInput, manner: Manner): Promise<ObjectOutput | undefined> {
    const { kind, key } = input;
    const ifMatch = kind === "get" ? undefined : this.#etags.get(input.ifValue ?? "");
    const headers = {
      ...(ifMatch === undefined ? {} : { "if-match": ifMatch }),
      ...(kind === "put" && input.ifAbsent === true ? { "if-none-match": "*" } : {}),
    };
    // Some bodies have several blocks, and are streamed by the gateway.
    const body = kind === "put" ? contentOf(input.value, this.#random.chance(0.03) ? 1_000_000 : 500) : Buffer.alloc(0);
    const call = this.history.call(endpoint, input);
    const response = await send(endpoint, kind.toUpperCase(), key, headers, body, manner);
    const output = response === undefined ? undefined : outputOf(input, response);
    if (output !== undefined) call.returned(output);
    // The gateway responds with 500 when an outcome is unknown, so any other error must not take effect.
    else if (kind === "get" || (response !== undefined && response.status !== 500)) call.refused();
    const value = typeof output === "object" ? output.value : output === "done" && kind === "put" ? input.value : "";
    if (value !== "" && response?.etag !== undefined) {
      assert.equal(response.etag, this.#etags.get(value) ?? response.etag, `the ETag of ${value} never changes`);
      this.#etags.set(value, response.etag);
      this.#seen.set(key, value);
    }
    return output;
  }
}

function outputOf({ kind }: ObjectInput, { status, body }: Response): ObjectOutput | undefined {
  if (status === 404) return "absent";
  if (status === 412) return "failed";
  if (status !== 200 && status !== 204) return undefined;
  return kind === "get" ? { value: valueOf(body) } : "done";
}

/** The history as it would be if a write that was read had been reported as failed. */
function withFailedWrite(operations: readonly Operation<ObjectInput, ObjectOutput>[]) {
  const read = operations.findLast(({ outcome }) => outcome.kind === "returned" && typeof outcome.output === "object");
  const value = read?.outcome.kind === "returned" ? objectModel.shows?.(read.input, read.outcome.output) : undefined;
  return operations.map((each) =>
    each.input.kind === "put" && each.input.value === value ? { ...each, outcome: { kind: "refused" as const } } : each,
  );
}

const found = await findS3Server();
const options = { skip: "missing" in found && found.missing, timeout: 590_000 };

test(
  "object contents are linearizable through three gateways while workers and leaders are killed",
  options,
  async (t) => {
    const server = await startS3Server("missing" in found ? assert.fail() : found);
    t.after(() => server.close());
    server.makeBucket("objects");
    await withMasters(
      3,
      async (cluster) => {
        const { directory, masters, workers, restartWorker } = cluster;
        await using client = connect({ masters: masters.addresses });
        const { endpoint, region, accessKeyId, secretAccessKey } = server;
        await mkdir(join(directory, "store"));
        await client.mount("/runs", "workers://");
        await client.mount("/disk", `file://${join(directory, "store")}`);
        await client.mount("/bucket", "s3://objects", { options: { endpoint, region, accessKeyId, secretAccessKey } });
        const endpoints = workers.map(({ ready }) => ready.endpoints["s3"] ?? "");
        const clients = new Clients(endpoints);
        const random = new Random(seed);
        const stop = new AbortController();
        const running = Promise.all(Array.from({ length: 6 }, () => clients.run(stop.signal)));
        running.catch(() => {});
        try {
          for (let round = 0; round < rounds; round++) {
            await sleep(random.between(500, 1500));
            await restartWorker(random.between(0, workers.length - 1));
            await sleep(random.between(500, 1500));
            await masters.restart(await masters.leader());
          }
          await sleep(1000);
        } finally {
          stop.abort();
          await running;
        }
        const openWrites = async (): Promise<string | undefined> => {
          const metrics = await (await fetch(`http://${(await masters.leader()).http}/metrics`)).text();
          return /^headpond_master_open_writes (\d+)$/m.exec(metrics)?.[1];
        };
        // The writes of killed gateways expire.
        while ((await openWrites()) !== "0") await sleep(500, undefined, { signal: t.signal });
        for (const key of keys) {
          for (const each of endpoints) {
            assert.ok(await clients.operate(each, { kind: "get", key }, { pauseMs: 0 }), `${each}${key} can be read`);
          }
        }
        const { operations } = clients.history;
        const verdict = checkLinearizable(objectModel, operations);
        assert.equal(verdict.kind, "linearizable", verdict.kind === "violation" ? verdict.explanation : "");
        assert.equal(checkLinearizable(objectModel, withFailedWrite(operations)).kind, "violation");
        const outcomes = operations.map(({ input, outcome }) => {
          const output = outcome.kind === "returned" ? outcome.output : outcome.kind;
          return `${input.kind} ${typeof output === "object" ? "done" : output}`;
        });
        const counts = Object.entries(Object.groupBy(outcomes, String)).map(([name, all]) => `${name} ${all?.length}`);
        t.diagnostic(counts.sort().join(", "));
        for (const outcome of ["put done", "put failed", "put unknown", "get done", "delete done"]) {
          assert.ok(outcomes.includes(outcome), `${outcome} occurs`);
        }
        const files = await readdir(join(directory, "store"), { recursive: true });
        assert.deepEqual(
          files.filter((name) => name.includes(".headpond-")),
          [],
          "no staged file is left",
        );
        await t.test("an archive gets every acknowledged file, and no marker before its shards, after kill -9", () =>
          archiveThroughCrashes(cluster, server),
        );
      },
      { workers: 3, s3: true },
    );
  },
);

test("the check finds a master that evaluates conditions only when a write begins", {
  timeout: 300_000,
  skip: releaseOnly,
}, async () => {
  const { edits } = writeMutations.find(({ name }) => name.startsWith("conditions are evaluated")) ?? assert.fail();
  await withMasters(
    1,
    async ({ masters, workers }) => {
      await using client = connect({ masters: masters.addresses });
      await client.mount("/runs", "workers://");
      const clients = new Clients(workers.map(({ ready }) => ready.endpoints["s3"] ?? ""));
      for (let round = 0; round < 40; round++) {
        const stop = AbortSignal.timeout(2000);
        await Promise.all(Array.from({ length: 4 }, () => clients.run(stop, ["/runs/a"])));
        if (checkLinearizable(objectModel, clients.history.operations).kind === "violation") return;
      }
      assert.fail("the planted bug was not found");
    },
    { workers: 2, s3: true, environment: plantedEnvironment(edits) },
  );
});
