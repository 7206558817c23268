import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileVersionId, MountId } from "../base/ids.ts";
import { crc32 } from "../io/hash/hash.ts";
import { HttpClient } from "../io/http/client.ts";
import { silentLogger } from "../io/logger.ts";
import { NodeClock } from "../io/node-clock.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { bodyOf } from "../testing/contracts/under-store.ts";
import { startAnsweringServer } from "../testing/processes/scripted-answers.ts";
import { WorkerDataPort } from "./worker-data-port.ts";

test("a write fails if the worker has received other bytes than were sent", async (context) => {
  const [server, clock] = [await startAnsweringServer(), new NodeClock()];
  const port = new WorkerDataPort({
    clusterId: () => undefined,
    http: new HttpClient({ clock }),
    network: new TcpNetwork(),
    clock,
    logger: silentLogger,
  });
  context.after(() => Promise.all([port.close(), server.close()]));
  const target = { address: new URL(server.origin).host, mountId: 1 as MountId, file: "1-1" as FileVersionId };
  const put = (response: object) => {
    server.answer({ status: 200, body: JSON.stringify(response) });
    return port.put({ ...target, key: "k", ifAbsent: false, body: bodyOf("sent"), sizeBytes: 4 });
  };
  await put({ crc32: crc32(Buffer.from("sent")) });
  await assert.rejects(put({ crc32: crc32(Buffer.from("sant")) }), /damaged on its way/);
  await assert.doesNotReject(put({}), "a reply need not have a CRC");
});
