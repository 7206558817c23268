/** The default encoding, decoded by OpenTelemetry's own protocol definitions for Python. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { pythonClient } from "../../testing/processes/hf-clients.ts";
import { spansOf, TraceCollector } from "../../testing/trace-collector.ts";
import { silentLogger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { openTracer } from "./open-tracer.ts";

const decode = `
import sys
from google.protobuf.json_format import MessageToJson
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
print(MessageToJson(ExportTraceServiceRequest.FromString(sys.stdin.buffer.read())))
`;

test("opentelemetry-proto decodes the spans with their ids, times, links and errors", {
  timeout: 600_000,
}, async (t) => {
  const python = await pythonClient("opentelemetry-proto-1.46.2", ["opentelemetry-proto==1.46.2"]);
  if ("missing" in python) return t.skip(python.missing);
  const collector = await TraceCollector.start();
  t.after(() => collector.close());
  const clock = new NodeClock();
  const tracer = await openTracer({
    ...{ clock, logger: silentLogger, slowMs: 1000, resource: () => ({ "service.name": "test" }) },
    environment: { OTEL_EXPORTER_OTLP_ENDPOINT: collector.url, OTEL_BSP_SCHEDULE_DELAY: "1" },
  });
  const [beforeMs, startMs] = [Date.now(), clock.monotonicMs()];
  const [request, other] = [tracer.start("request", { kind: "server" }), tracer.start("other")];
  const file = tracer.start("file", { parent: request, attributes: { path: "/größe/模型", bytes: 2 ** 40 } });
  file.link(other);
  file.waited({ cause: "disk", startMs, endMs: startMs + 1500 });
  file.fail(new HeadpondError("no-space", "the cache is full"));
  for (const span of [file, request]) span.end();
  while (collector.requests.length === 0) await clock.sleep(10);
  await tracer.close();

  const [{ headers, body } = assert.fail()] = collector.requests;
  assert.equal(headers["content-type"], "application/x-protobuf");
  const spans = spansOf(execFileSync(join(python.bin, "python"), ["-c", decode], { input: body, encoding: "utf8" }));
  // Protobuf's JSON has bytes in base64.
  const id = (hex: string): string => Buffer.from(hex, "hex").toString("base64");
  const traceId = id(request.context.traceId);
  assert.partialDeepStrictEqual(spans, [
    {
      name: "wait disk",
      traceId,
      parentSpanId: id(file.context.spanId),
      attributes: { "headpond.wait.cause": "disk" },
    },
    {
      ...{ name: "file", traceId, spanId: id(file.context.spanId), parentSpanId: id(request.context.spanId) },
      attributes: { path: "/größe/模型", bytes: String(2 ** 40), "service.name": "test", "error.type": "no-space" },
      links: [{ traceId: id(other.context.traceId), spanId: id(other.context.spanId) }],
      status: { code: "STATUS_CODE_ERROR", message: "the cache is full" },
    },
    { name: "request", traceId, kind: "SPAN_KIND_SERVER" },
  ]);
  const [start = 0, end = 0] = ["start", "end"].map(
    (each) => Number(Reflect.get(spans[0] ?? {}, `${each}TimeUnixNano`)) / 1e6,
  );
  assert.ok(start >= beforeMs - 10 && start <= Date.now() && Math.abs(end - start - 1500) < 1, `${start} to ${end}`);
});
