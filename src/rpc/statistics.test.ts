import assert from "node:assert/strict";
import { test } from "node:test";
import { codecOf } from "./codec.ts";
import { masterService } from "./master-service.ts";
import { Reader } from "./message-reader.ts";
import { Writer } from "./message-writer.ts";
import type { AnyMethod } from "./method.ts";

const { heartbeat, reportHoldings } = masterService.methods;
const worker = { workerId: "w1", incarnation: "first" };

const deliver = ({ request, name }: AnyMethod, report: object): unknown => {
  const writer = new Writer(1024);
  codecOf(request).encode(writer, report);
  const received = codecOf(request).decode(new Reader().reset(writer.buffer, 0, writer.position));
  codecOf(request).check(received, name);
  return received;
};

test("no statistic invalidates a report, but a wrong block number does", () => {
  const beat = (bytes: number, originRate: number) => ({
    ...worker,
    usedBytes: bytes,
    capacityBytes: 9,
    originBytes: 0,
    originRate,
    peerRate: 0.5,
    problems: [],
    arriving: [{ id: "1-1", bytes }],
  });
  const holdings = (originBytes: number, block = 0) => ({
    ...worker,
    sequence: 0,
    full: true,
    last: true,
    holdings: [{ id: "1-1", blockCount: 1, added: [block], complete: false, originBytes }],
  });
  for (const wrong of [-5, 0.4, Number.NaN, Number.POSITIVE_INFINITY, 1e300]) {
    assert.deepEqual(deliver(heartbeat, beat(wrong, Number.NaN)), beat(0, 0));
    assert.deepEqual(deliver(reportHoldings, holdings(wrong)), holdings(0));
  }
  assert.throws(() => deliver(reportHoldings, holdings(0, -1)), { code: "invalid" });
});
