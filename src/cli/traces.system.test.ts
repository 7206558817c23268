/** Traces through real processes: a master and worker `w1` export spans, and worker `w2` has no collector. */

import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { formatTraceparent, randomId } from "../io/tracing/context.ts";
import { runCli } from "../testing/processes/cluster.ts";
import { FaultOrigin } from "../testing/processes/fault-origin.ts";
import { freePorts, type StartedRole, startConfiguredRole } from "../testing/processes/role-process.ts";
import { type ReceivedSpan, TraceCollector } from "../testing/trace-collector.ts";
import { polling } from "../testing/until.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 100 });

const options = { timeout: 240_000 };
const content = new Random(38).bytes(MiB + 1);
const roles = new Map<string, StartedRole>();
let directory: string;
let masters: string;
let collector: TraceCollector;
let origin: FaultOrigin;
/** Always fails. It has its own mount, so that it does not slow down the other tests. */
let broken: FaultOrigin;
let client: HeadpondClient;

before(async () => {
  directory = await mkdtemp(join(tmpdir(), "headpond-traces-"));
  [collector, origin, broken] = await Promise.all([TraceCollector.start(), FaultOrigin.start(), FaultOrigin.start()]);
  masters = `127.0.0.1:${(await freePorts(1))[0]}`;
  const traced = { ...process.env, ...collector.environment, OTEL_RESOURCE_ATTRIBUTES: "team=ml%20platform" };
  const start = async (id: string, role: "master" | "worker", config: object, environment = process.env) => {
    const whole = { ...config, log: { slowOperation: "500ms" } };
    roles.set(id, await startConfiguredRole(id, role, directory, whole, { environment }));
  };
  const any = "127.0.0.1:0";
  const worker = (id: string): object => ({
    worker: { id, masters, data: any, http: any, threads: 1, dirs: [{ path: join(directory, id), capacity: "1GiB" }] },
    gateways: { files: any, s3: any, hf: any },
  });
  await Promise.all([
    start("m1", "master", { master: { id: "m1", dir: join(directory, "m1"), rpc: masters, http: any } }, traced),
    start("w1", "worker", worker("w1"), traced),
    start("w2", "worker", worker("w2")),
  ]);
  client = connect({ masters });
  while ((await client.workers()).workers.length < 2) await sleep(50);
  await client.mount("/web", origin.uri, { readOnly: true });
}, options);

after(async () => {
  await client.close();
  await Promise.all([...roles.values()].map(({ process }) => process.stop("SIGKILL")));
  await Promise.all([collector.close(), origin.close(), broken.close()]);
  await rm(directory, { recursive: true, force: true });
});

function newTrace(): { traceId: string; spanId: string; traceparent: string; has: (span: ReceivedSpan) => boolean } {
  const context = { traceId: randomId(16), spanId: randomId(8), isSampled: true };
  return { ...context, traceparent: formatTraceparent(context), has: ({ traceId }) => traceId === context.traceId };
}

const endpoint = (id: string, name: string): string => roles.get(id)?.ready.endpoints[name] ?? "";
const childOf = (parent: { spanId: string }) => (span: ReceivedSpan) => span.parentSpanId === parent.spanId;

/** Waits for the node's first log line with this message and trace id. */
async function logged(id: string, message: string, traceId: string): Promise<Record<string, unknown>> {
  const find = () =>
    (roles.get(id)?.process.log.split("\n") ?? []).find((line) => line.includes(traceId) && line.includes(message));
  await until(`${id} logs "${message}"`, () => find() !== undefined);
  return JSON.parse(find() ?? "") as Record<string, unknown>;
}

/** Keeps the origin throttling until `why` has shown that cause for `readers` reads, and a little longer. */
async function whileThrottled<T>(name: string, readers: number, work: () => Promise<T>): Promise<T> {
  origin.put(name, content);
  await client.stat(`/web/${name}`);
  origin.decide = () => "throttles";
  const working = work();
  const isSeen = async (): Promise<boolean> => {
    const waits = (await client.why({})).filter(({ cause }) => cause === "origin-throttled");
    return waits.length > 0 && waits.reduce((sum, { workerCount = 1 }) => sum + workerCount, 0) >= readers;
  };
  await until("why shows the throttling", isSeen);
  await sleep(1000);
  origin.decide = () => undefined;
  return working;
}

test(
  "a load is one trace, from TRACEPARENT through the command and the master to each file and wait",
  options,
  async () => {
    const trace = newTrace();
    const environment = { ...collector.environment, TRACEPARENT: trace.traceparent };
    const load = ["load", "/web/load.bin", "--to", "worker=w1", "--masters", masters];
    const { code, stderr } = await whileThrottled("load.bin", 1, () => runCli(load, directory, undefined, environment));
    assert.equal(code, 0, stderr);
    const command = await collector.span("headpond load", childOf(trace));
    const job = await collector.span("load", childOf(await collector.span("rpc load", childOf(command))));
    const file = await collector.span("load file", childOf(job));
    await collector.span("wait origin-throttled", childOf(file));
    await collector.span("wait origin-throttled", childOf(job));
    assert.partialDeepStrictEqual(job.attributes, { "headpond.load.state": "succeeded", "service.instance.id": "m1" });
    assert.partialDeepStrictEqual(file.attributes, {
      ...{ "service.name": "headpond-worker", "service.instance.id": "w1", team: "ml platform" },
      "headpond.path": "/web/load.bin",
    });
    await logged("m1", "load job ended", trace.traceId);
  },
);

test(
  "readers that share a fetch are linked, and a worker without a collector logs the same cause",
  options,
  async () => {
    const traces = [newTrace(), newTrace(), newTrace()] as const;
    const read = async ({ traceparent, traceId }: (typeof traces)[0], i: number): Promise<void> => {
      const url = `${endpoint(i < 2 ? "w1" : "w2", "files")}/web/shared.bin?X-Amz-Signature=PLANTED`;
      const response = await fetch(url, { headers: { traceparent, "x-api-key": "PLANTED" } });
      assert.deepEqual(new Uint8Array(await response.arrayBuffer()), content);
      assert.equal(response.headers.get("x-headpond-trace-id"), traceId);
    };
    await whileThrottled("shared.bin", 2, () => Promise.all(traces.map(read)));
    const files = await Promise.all(
      traces.slice(0, 2).map(async (trace) => {
        const file = await collector.span("read file", childOf(await collector.span("files GET", childOf(trace))));
        await collector.span("wait origin-throttled", childOf(file));
        return file;
      }),
    );
    const links = files.flatMap(({ links = [], spanId }) => links.map((link) => [spanId, link.spanId].toSorted()));
    assert.deepEqual(links, [files.map(({ spanId }) => spanId).toSorted()]);
    const line = await logged("w2", "slow operation", traces[2].traceId);
    assert.ok("origin-throttled" in (line["waitedMs"] as object), JSON.stringify(line));
    // w2 has passed its caller's trace on to the master.
    await collector.span("rpc open", childOf(traces[2]));
    assert.doesNotMatch(collector.requests.map(({ body }) => body).join(""), /PLANTED/);
  },
);

test("a peer has one span for all the blocks of a file", options, async () => {
  const large = new Uint8Array(40 * MiB);
  origin.put("large.bin", large);
  await (await client.load("/web/large.bin", { to: "worker=w1" })).done();
  const trace = newTrace();
  const response = await fetch(`${endpoint("w2", "files")}/web/large.bin`, {
    headers: { traceparent: trace.traceparent },
  });
  assert.equal((await response.arrayBuffer()).byteLength, large.length);
  const sent = await collector.span("send to peer", trace.has);
  assert.partialDeepStrictEqual(sent.attributes, { "service.instance.id": "w1", "headpond.peer": "w2" });
  assert.ok(Number(sent.attributes["headpond.peer.requests"]) > 1, JSON.stringify(sent));
});

test("without a collector or a traceparent, errors still have an id that the log has too", options, async () => {
  const ok = await fetch(`${endpoint("w2", "files")}/web/large.bin`, { method: "HEAD" });
  assert.equal(ok.status, 200);
  for (const [gateway, path, header] of [
    ["s3", "/no-bucket/key", "x-amz-id-2"],
    ["hf", "/api/models/no/model", "x-request-id"],
  ] as const) {
    const { headers } = await fetch(`${endpoint("w2", gateway)}${path}`);
    assert.match(headers.get(header) ?? "", /^[\da-f]{32}$/);
    assert.equal(headers.get(header), headers.get("x-headpond-trace-id"));
  }
  broken.put("model.bin", content);
  await client.mount("/broken", broken.uri, { readOnly: true });
  await client.stat("/broken/model.bin");
  broken.decide = () => "broken";
  const failed = await fetch(`${endpoint("w2", "files")}/broken/model.bin`);
  const { traceId, code } = (await failed.json()) as { traceId: string; code: string };
  assert.equal(failed.headers.get("x-headpond-trace-id"), traceId);
  assert.equal((await logged("w2", "failed request", traceId))["code"], code);
});

test("a dead collector changes a metric, and neither a read nor a command's result", options, async () => {
  collector.respond = (response) => response.destroy();
  const trace = newTrace();
  const environment = { ...collector.environment, TRACEPARENT: trace.traceparent };
  const { code, stderr } = await runCli(
    ["fs", "stat", "/none", "--masters", masters],
    directory,
    undefined,
    environment,
  );
  assert.equal(code, 3);
  assert.match(stderr, new RegExp(`\\(not-found, trace ${trace.traceId}\\)\n.*could not export traces`));
  const response = await fetch(`${endpoint("w1", "files")}/web/load.bin`);
  assert.deepEqual(new Uint8Array(await response.arrayBuffer()), content);
  const metrics = async (): Promise<string> => (await fetch(`${endpoint("w1", "http")}/metrics`)).text();
  await until("the failure is counted", async () =>
    /headpond_trace_spans_total\{result="failed"\} [1-9]/.test(await metrics()),
  );
});

test("config show hides every secret setting", options, async () => {
  const key = "-----BEGIN PRIVATE KEY-----\nPLANTED\n-----END PRIVATE KEY-----\n";
  const file = join(directory, "secrets.yaml");
  const zookeeper = {
    store: "s3://a:PLANTED@bucket",
    storeOptions: { region: "eu-north-1", secretAccessKey: "PLANTED" },
  };
  const journal = { zookeeper: { ...zookeeper, tlsCertificate: "/c", tlsKey: key } };
  const tls = { ca: "/a", certificate: "/c", key, caKey: key };
  await writeFile(file, JSON.stringify({ journal, tls, gateways: { s3Keys: { A: "PLANTED" } } }));
  const environment = { OTEL_EXPORTER_OTLP_HEADERS: "authorization=PLANTED" };
  const { code, stdout, stderr } = await runCli(
    ["config", "show", "--config", file],
    directory,
    undefined,
    environment,
  );
  assert.equal(code, 0, stderr);
  assert.match(stdout, /eu-north-1/);
  assert.doesNotMatch(stdout + stderr, /PLANTED/);
});
