import assert from "node:assert/strict";
import { test } from "node:test";
import { Type } from "../base/schema.ts";
import { codecOf } from "./codec.ts";
import { masterService } from "./master-service.ts";
import { Reader } from "./message-reader.ts";
import { Writer } from "./message-writer.ts";
import type { AnyMethod } from "./method.ts";

const { heartbeat, reportHoldings } = masterService.methods;
const worker = { workerId: "w1", incarnation: "first" };

for (const older of ["worker", "master"]) {
  /** The older side has the same layout, and repairs nothing. */
  const deliver = ({ request, name }: AnyMethod, report: object): unknown => {
    const plain = Type.Object(Reflect.get(request, "properties"));
    const [sender, receiver] = older === "worker" ? [plain, request] : [request, plain];
    const writer = new Writer(1024);
    codecOf(sender).encode(writer, report);
    const received = codecOf(receiver).decode(new Reader().reset(writer.buffer, 0, writer.position));
    codecOf(receiver).check(received, name);
    return received;
  };

  test(`no statistic invalidates a report with an older ${older}, but a wrong block number does`, () => {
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
}
