import assert from "node:assert/strict";
import { test } from "node:test";
import { ListMachine } from "../../testing/contracts/list-machine.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import type { MoveMark } from "../migration.ts";
import { type MoveCut, MoveGate } from "./gate.ts";

const mark: MoveMark = { move: "1", generation: 1, from: "zookeeper", to: "raft", leader: "m1", members: {} };

test("an ended journal serves its final state to a restarted copy, until the next journal has it", async () => {
  const machine = new ListMachine(new MemoryDisk());
  const cuts: MoveCut[] = [];
  const isMark = (text: string | undefined): MoveMark | undefined => (text === "mark" ? mark : undefined);
  const gate = new MoveGate<string>({
    machine,
    marks: {
      read: (payload) => isMark(Buffer.from(payload).toString("utf8")),
      newest: () => isMark(machine.list.findLast(({ text }) => text === "mark")?.text),
      newestArrival: () => undefined,
      encode: () => new Uint8Array(0),
      encodeArrival: () => new Uint8Array(0),
    },
    generation: 0,
    beganIndex: 0,
    voidResult: "void",
    onCut: (cut) => cuts.push(cut),
  });
  const entries = ["before", "mark", "behind"].map((text, at) => ({
    index: at + 1,
    term: 4,
    payload: Buffer.from(text),
  }));
  assert.deepEqual(gate.apply(entries), ["result of before", "result of mark", "void"]);
  assert.equal(gate.applied.index, 3, "the journal goes on for others");
  await Promise.resolve();
  const digest = machine.digest();
  assert.deepEqual(
    cuts.map((cut) => [cut.index, cut.term, cut.digest]),
    [[2, 4, digest]],
  );
  assert.deepEqual(await gate.writeCheckpoint("/state"), { index: 2, term: 4, digest });
  await assert.rejects(gate.reset(undefined), { code: "unavailable" });
  gate.leave();
  await assert.rejects(gate.writeCheckpoint("/later"), /ended at entry 2: the cluster has moved/);
});
