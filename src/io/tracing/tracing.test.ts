import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { HeadpondError } from "../../base/errors.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { testSeed } from "../../testing/seed.ts";
import { createLogger } from "../pino-logger.ts";
import { formatTraceparent, parseTraceparent } from "./context.ts";
import { readTraceSettings } from "./settings.ts";
import { currentSpan, type FinishedSpan, inSpan, spanLimits } from "./span.ts";
import { operationLogLimits, Tracer } from "./tracer.ts";

const header = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const remote = { traceId: "4bf92f3577b34da6a3ce929d0e0e4736", spanId: "00f067aa0ba902b7", isSampled: true };
const seed = testSeed(38);

function setUp(isExporting: boolean) {
  const spans: FinishedSpan[] = [];
  const lines: Record<string, unknown>[] = [];
  const logger = createLogger({ write: (line) => lines.push(JSON.parse(line) as Record<string, unknown>) });
  const exporter = {
    samples: (_: string, parent?: typeof remote) => parent?.isSampled ?? true,
    export: (span: FinishedSpan) => void spans.push(span),
    close: async () => {},
  };
  const clock = new ManualClock();
  const tracer = new Tracer({ clock, logger, slowMs: 10_000, exporter: isExporting ? exporter : undefined });
  return { tracer, spans, lines, logger, clock };
}

test("traceparent is read as the standard says, and anything malformed begins a new trace", async () => {
  for (const text of [header, ` ${header.toUpperCase()}\n`, `01${header.slice(2)}-more`, `${header.slice(0, -2)}03`]) {
    assert.deepEqual(parseTraceparent(text), remote, text);
  }
  const zeros = [header.replace(remote.traceId, "0".repeat(32)), header.replace(remote.spanId, "0".repeat(16))];
  for (const text of [
    "",
    ...zeros,
    `ff${header.slice(2)}`,
    `${header}-more`,
    `${header}, ${header}`,
    header.slice(1),
  ]) {
    assert.equal(parseTraceparent(text), undefined, text);
  }
  const damaged = fc.tuple(fc.nat(55), fc.nat(3), fc.string({ maxLength: 3 }));
  const isValid = ([at, cut, added]: [number, number, string]): void => {
    const context = parseTraceparent(header.slice(0, at) + added + header.slice(at + cut));
    if (context === undefined) return;
    assert.match(formatTraceparent(context), /^00-[\da-f]{32}-[\da-f]{16}-0[01]$/);
    assert.deepEqual(parseTraceparent(formatTraceparent(context)), context);
  };
  await fc.assert(fc.property(damaged, isValid), { seed, numRuns: 500 });
});

test("a wait for each of 100,000 blocks makes a bounded number of spans, and none of the time is lost", () => {
  for (const gapMs of [1, 5000]) {
    const { tracer, spans } = setUp(true);
    const file = tracer.start("file");
    for (let i = 0; i < 100_000; i++) {
      const startMs = i * (10 + gapMs);
      file.waited({ cause: i % 2 === 0 ? "peer" : "disk", startMs, endMs: startMs + 10 });
    }
    file.end();
    const waits = spans.filter(({ parent }) => parent === file.context);
    assert.equal(waits.length, gapMs === 1 ? 2 : spanLimits.waitSpansMax);
    assert.equal(
      waits.reduce((sum, { attributes }) => sum + Number(attributes["headpond.wait.total_ms"]), 0),
      1_000_000,
    );
  }
});

test("without an exporter, slow operations are logged with their causes under the caller's trace id", () => {
  const { tracer, lines } = setUp(false);
  for (const originMs of [7000, 8000]) {
    const span = tracer.start("read file", { parent: tracer.start("request", { parent: remote }) });
    assert.equal(span.context, remote, "the caller's span is passed on");
    span.waited({ cause: "disk", startMs: 0, endMs: 2000 });
    span.waited({ cause: "origin-slow", startMs: 2000, endMs: 2000 + originMs });
    span.end();
  }
  assert.equal(lines.length, 1);
  assert.partialDeepStrictEqual(lines[0], {
    ...{ message: "slow operation", traceId: remote.traceId, cause: "origin-slow" },
    waitedMs: { "origin-slow": 8000, disk: 2000 },
  });
});

test("a storm of failed requests logs a limited number of lines, and counts the rest", async () => {
  const { tracer, lines, clock } = setUp(false);
  const fail = (): void => {
    const span = tracer.start("request", { kind: "server" });
    span.fail(new HeadpondError("unavailable", "no leader"));
    span.end();
  };
  for (let i = 0; i < operationLogLimits.linesMax + 7; i++) fail();
  await clock.advance(operationLogLimits.windowMs);
  fail();
  assert.equal(lines.length, operationLogLimits.linesMax + 1);
  assert.equal(lines.at(-1)?.["omitted"], 7);
});

test("log lines have the id of their own request, and work that outlives a request has none", async () => {
  const { tracer, lines, logger } = setUp(false);
  const [a, b] = [tracer.start("a"), tracer.start("b")];
  assert.equal(a.hasId, false, "an id is drawn only when it is needed");
  const later = Promise.withResolvers<void>();
  const work = [a, b].map((span) =>
    inSpan(span, async () => {
      await later.promise;
      logger.info(span.name);
    }),
  );
  assert.equal(currentSpan(), undefined);
  b.end();
  later.resolve();
  await Promise.all(work);
  assert.deepEqual(
    lines.map((line) => line["traceId"]),
    [a.context.traceId, undefined],
  );
});

test("nothing of an unsampled trace or below an omitted span is exported", () => {
  const { tracer, spans } = setUp(true);
  for (const options of [{ parent: { ...remote, isSampled: false } }, { parent: remote, isOmitted: true }]) {
    const span = tracer.start("file", options);
    span.waited({ cause: "disk", startMs: 0, endMs: 1 });
    tracer.start("child", { parent: span }).end();
    span.end();
    assert.partialDeepStrictEqual(span.context, { traceId: remote.traceId, isSampled: false });
  }
  assert.deepEqual(spans, []);
});

test("export is off by default, and the variables mean what OpenTelemetry specifies", async () => {
  const read = (variables: Record<string, string>) =>
    readTraceSettings(Object.fromEntries(Object.entries(variables).map(([name, value]) => [`OTEL_${name}`, value])));
  const on = { EXPORTER_OTLP_ENDPOINT: "http://collector.example:4318/base/" };
  const offs = [{}, { SERVICE_NAME: "a" }, { EXPORTER_OTLP_ENDPOINT: " " }, { ...on, SDK_DISABLED: "TRUE" }];
  for (const off of [...offs, { ...on, TRACES_EXPORTER: "none" }]) assert.deepEqual(read(off), { problems: [] });
  for (const [variables, expected] of [
    [
      on,
      { url: "http://collector.example:4318/base/v1/traces", protocol: "http/protobuf", ratio: 1, followsParent: true },
    ],
    [{ TRACES_EXPORTER: "console, OTLP" }, { url: "http://localhost:4318/v1/traces" }],
    [
      { ...on, EXPORTER_OTLP_TRACES_ENDPOINT: "https://a:b@own.example/t" },
      { url: "https://own.example/t", headers: { authorization: "Basic YTpi" } },
    ],
    [{ ...on, EXPORTER_OTLP_HEADERS: "A=b%20c, d = e==," }, { headers: { a: "b c", d: "e==" } }],
    [
      { ...on, TRACES_SAMPLER: "traceidratio", TRACES_SAMPLER_ARG: "0.25" },
      { ratio: 0.25, followsParent: false },
    ],
    [
      { ...on, TRACES_SAMPLER: "parentbased_always_off" },
      { ratio: 0, followsParent: true },
    ],
    [
      { ...on, BSP_MAX_QUEUE_SIZE: "10", EXPORTER_OTLP_COMPRESSION: "gzip" },
      { batchSpansMax: 10, isCompressed: true },
    ],
  ] as const) {
    assert.deepEqual(read(variables).problems, []);
    assert.partialDeepStrictEqual(read(variables).settings, expected);
  }
  const grpc = { EXPORTER_OTLP_PROTOCOL: "GRPC", EXPORTER_OTLP_ENDPOINT: "collector:4317" };
  assert.match(String(read(grpc).settings?.url), /^https:\/\/collector:4317\/.*TraceService\/Export$/);
  assert.match(String(read({ ...grpc, EXPORTER_OTLP_INSECURE: "true" }).settings?.url), /^http:/);
  assert.match(String(read({ ...grpc, EXPORTER_OTLP_ENDPOINT: "c:4318" }).problems), /PROTOCOL=http.*port 4317/);
  assert.match(String(read({ EXPORTER_OTLP_ENDPOINT: "http://c:4317" }).problems), /PROTOCOL=grpc.*port 4318/);
  assert.match(String(read({ EXPORTER_OTLP_ENDPOINT: "collector:4318" }).problems), /must begin with http/);

  const names = ["ENDPOINT", "HEADERS", "TIMEOUT", "PROTOCOL", "COMPRESSION"].map((name) => `EXPORTER_OTLP_${name}`);
  const variable = fc.constantFrom(...names, "TRACES_SAMPLER", "BSP_MAX_QUEUE_SIZE");
  const isReported = (name: string, before: string, after: string): void => {
    const { problems } = read({ ...on, [name]: `${before}SECRET${after}` });
    for (const problem of problems) assert.ok(problem.includes(name) && !problem.includes("SECRET"), problem);
  };
  await fc.assert(fc.property(variable, fc.string({ unit: "binary" }), fc.string(), isReported), {
    seed,
    numRuns: 300,
  });
});
