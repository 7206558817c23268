import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { type handleUnaryCall, Server, ServerCredentials, status } from "@grpc/grpc-js";
import { HeadpondError } from "../../base/errors.ts";
import { TraceCollector } from "../../testing/trace-collector.ts";
import { polling } from "../../testing/until.ts";
import { Metrics } from "../metrics.ts";
import { NodeClock } from "../node-clock.ts";
import { createLogger } from "../pino-logger.ts";
import { openTracer } from "./open-tracer.ts";

const options = { timeout: 120_000 };

const until = polling({ timeoutMs: 60_000, intervalMs: 10 });

async function setUp(t: TestContext, variables: Record<string, string> = {}) {
  const collector = await TraceCollector.start();
  const [metrics, lines] = [new Metrics(), [] as string[]];
  const tracer = await openTracer({
    ...{ metrics, clock: new NodeClock(), logger: createLogger({ write: (line) => lines.push(line) }), slowMs: 1e9 },
    environment: { ...collector.environment, ...variables },
    resource: () => ({ "service.name": "test" }),
    secrets: ["PLANTED-setting"],
  });
  t.after(() => tracer.close().then(() => collector.close()));
  const counts = async (): Promise<string> =>
    [...(await metrics.text()).matchAll(/result="(\w+)"\} (\d+)/g)].map(([, result, n]) => `${result}=${n}`).join(" ");
  const counted = (wanted: string) => until(`the counts are ${wanted}`, async () => (await counts()) === wanted);
  const emit = (count: number): void => {
    for (let i = 0; i < count; i++) tracer.start("span").end();
  };
  return { collector, tracer, lines, counts, counted, emit };
}

test("spans arrive with the configured headers, and without secrets or signed URLs", options, async (t) => {
  const variables = { OTEL_EXPORTER_OTLP_HEADERS: "x-team=PLANTED-header", OTEL_EXPORTER_OTLP_COMPRESSION: "gzip" };
  const { collector, tracer } = await setUp(t, { ...variables, AWS_SECRET_ACCESS_KEY: "PLANTED-variable" });
  const text = "GET https://cdn.example/a?X-Amz-Signature=PLANTED: PLANTED-setting PLANTED-header PLANTED-variable";
  const span = tracer.start("file");
  span.waited({ cause: "origin-error", startMs: 1, endMs: 2, attributes: { "headpond.wait.detail": text } });
  span.fail(new HeadpondError("under-store", text));
  span.end();
  assert.partialDeepStrictEqual(await collector.span("file"), {
    status: { code: 2, message: "GET https://cdn.example/***?***: *** *** ***" },
    attributes: { "error.type": "under-store", "service.name": "test" },
  });
  assert.equal((await collector.span("wait origin-error")).parentSpanId, span.context.spanId);
  assert.partialDeepStrictEqual(collector.requests[0]?.headers, {
    "x-team": "PLANTED-header",
    "content-encoding": "gzip",
  });
  assert.doesNotMatch(collector.requests.map(({ body }) => body).join(""), /PLANTED/);
});

test(
  "a collector that never responds costs a bounded queue, and does not keep the process from stopping",
  options,
  async (t) => {
    const variables = { OTEL_BSP_MAX_QUEUE_SIZE: "100", OTEL_BSP_MAX_EXPORT_BATCH_SIZE: "10" };
    const { collector, tracer, counts, emit } = await setUp(t, { ...variables, OTEL_EXPORTER_OTLP_TIMEOUT: "3600000" });
    collector.respond = () => {};
    emit(50);
    await until(() => collector.requests.length > 0);
    emit(9950);
    assert.equal(await counts(), "exported=0 dropped=9900 failed=0");
    await tracer.close();
    assert.equal(await counts(), "exported=0 dropped=9900 failed=100");
    assert.equal(collector.requests.length, 1);
  },
);

test("a batch is sent again after a temporary failure only, and an outage is logged once", options, async (t) => {
  const { collector, lines, counted, emit } = await setUp(t);
  const statuses = [503, 429];
  collector.respond = (response) => {
    response.writeHead(statuses.shift() ?? 500, { "retry-after": "0.01" }).end();
    if (statuses.length === 0) collector.respond = undefined;
  };
  emit(3);
  await counted("exported=3 dropped=0 failed=0");
  assert.equal(collector.spans.length, 3);
  assert.equal(lines.filter((line) => /could not export traces|exported again/.test(line)).length, 2);

  collector.respond = (response) => response.end('{"partialSuccess":{"rejectedSpans":"1"}}');
  emit(3);
  await counted("exported=5 dropped=0 failed=1");
  collector.respond = (response) => response.writeHead(401).end("PLANTED");
  emit(3);
  await counted("exported=5 dropped=0 failed=4");
  assert.equal(collector.requests.length, 5);
  assert.match(lines.at(-1) ?? "", /status 401"/);
});

test("spans are exported to a gRPC server, whose status decides on a retry", options, async (t) => {
  const calls: { readonly body: string; readonly team: string }[] = [];
  // A partial success with one rejected span.
  const results = [status.UNAVAILABLE, Buffer.of(), Buffer.of(0x0a, 2, 0x08, 1), status.UNAUTHENTICATED];
  const handle: handleUnaryCall<Buffer, Buffer> = ({ request, metadata }, respond) => {
    calls.push({ body: request.toString(), team: String(metadata.get("x-team")) });
    const result = results.shift();
    if (typeof result === "number") respond({ code: result, details: "PLANTED" });
    else if (result !== undefined) respond(null, result);
  };
  const same = (bytes: Buffer): Buffer => bytes;
  const method = {
    ...{ path: "/opentelemetry.proto.collector.trace.v1.TraceService/Export", requestStream: false },
    ...{ requestSerialize: same, requestDeserialize: same, responseSerialize: same, responseDeserialize: same },
    responseStream: false,
  };
  const server = new Server();
  server.addService({ method }, { method: handle });
  const port = await promisify(server.bindAsync.bind(server))("127.0.0.1:0", ServerCredentials.createInsecure());
  t.after(() => server.forceShutdown());
  const { tracer, lines, counts, counted, emit } = await setUp(t, {
    OTEL_EXPORTER_OTLP_PROTOCOL: "grpc",
    OTEL_EXPORTER_OTLP_ENDPOINT: `http://127.0.0.1:${port}`,
    OTEL_EXPORTER_OTLP_HEADERS: "x-team=ml",
    OTEL_EXPORTER_OTLP_COMPRESSION: "gzip",
    OTEL_EXPORTER_OTLP_TIMEOUT: "3600000",
  });
  for (const wanted of ["3 dropped=0 failed=0", "5 dropped=0 failed=1", "5 dropped=0 failed=4"]) {
    emit(3);
    await counted(`exported=${wanted}`);
  }
  assert.ok(calls.length === 4 && calls.every(({ body, team }) => body.includes("service.name") && team === "ml"));
  assert.match(lines.at(-1) ?? "", /gRPC status UNAUTHENTICATED"/);
  // The server does not respond to this one.
  emit(1);
  await tracer.close();
  assert.equal(await counts(), "exported=5 dropped=0 failed=5");
});

test("the standard variables override the resource's attributes", options, async (t) => {
  // OpenTelemetry's detectors read the environment of the process.
  const variables = { OTEL_SERVICE_NAME: "cache", OTEL_RESOURCE_ATTRIBUTES: "service.name=other,team=ml%20platform" };
  Object.assign(process.env, variables);
  t.after(() => {
    for (const name of Object.keys(variables)) delete process.env[name];
  });
  const { collector, emit } = await setUp(t);
  emit(1);
  assert.partialDeepStrictEqual((await collector.span("span")).attributes, {
    "service.name": "cache",
    team: "ml platform",
  });
});

test("a ratio samples that share of the traces that begin here, and a caller's decision counts", options, async (t) => {
  const { tracer } = await setUp(t, {
    OTEL_TRACES_SAMPLER: "parentbased_traceidratio",
    OTEL_TRACES_SAMPLER_ARG: "0.1",
  });
  const roots = Array.from({ length: 5000 }, () => tracer.start("root").context);
  const sampled = roots.filter(({ isSampled }) => isSampled).length;
  assert.ok(sampled > 300 && sampled < 700, String(sampled));
  for (const root of roots.slice(0, 100)) {
    const parent = { ...root, isSampled: !root.isSampled };
    assert.equal(tracer.start("child", { parent }).context.isSampled, parent.isSampled);
  }
});
