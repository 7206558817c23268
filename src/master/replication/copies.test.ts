import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { type CopyCluster, mergeByModel, planCopies, surplusCopies } from "./copies.ts";
import { fileDemand } from "./demand.ts";

const file = (path: string, sizeBytes = 100, pinned = false): FileDescriptor =>
  ({ id: `id:${path}` as FileVersionId, path: path as Path, sizeBytes, pinned }) as FileDescriptor;
const worker = (id: string, availableBytes = 1000, place = "c/r/z/h"): CopyCluster["workers"][number] => ({
  id: id as WorkerId,
  place: place as Place,
  availableBytes,
});

function plan(
  input: Pick<CopyCluster, "workers"> & { wanted: readonly { file: FileDescriptor; copies: number; near?: Place }[] },
  whole: Readonly<Record<string, readonly string[]>> = {},
  coming: Readonly<Record<string, readonly string[]>> = {},
): string[] {
  const demands = input.wanted.map((each) => fileDemand(each.file, each.copies, 5, each.near));
  const tasks = planCopies(mergeByModel(demands), {
    workers: input.workers,
    isWhole: (id, { path }) => whole[path]?.includes(id) === true,
    isBeingSent: (id, { path }) => coming[path]?.includes(id) === true,
  });
  return tasks.map(
    ({ path, workers, lacking }) => `${path} -> ${workers.join()}${lacking > 0 ? ` (${lacking} lack)` : ""}`,
  );
}

test("a model's files go together to the worker that has most of it, and other files individually", () => {
  const wanted = [
    { file: file("/m/llm/a.safetensors"), copies: 1 },
    { file: file("/m/llm/config.json"), copies: 1 },
    { file: file("/data/x"), copies: 1 },
  ];
  const workers = [worker("w1", 5000), worker("w2")];
  assert.deepEqual(plan({ wanted, workers }, { "/m/llm/config.json": ["w2"] }), [
    "/m/llm/a.safetensors -> w2",
    "/data/x -> w1",
  ]);
});

test("one under-replicated file does not cause a copy of its whole model", () => {
  const wanted = [{ file: file("/m/llm/a.safetensors"), copies: 1 }];
  assert.deepEqual(plan({ wanted, workers: [worker("w1", 100)] }), ["/m/llm/a.safetensors -> w1"]);
});

test("a copy counts only if all files of the model are complete or being transferred", () => {
  const wanted = ["/m/a.bin", "/m/b.bin"].map((path) => ({ file: file(path), copies: 2 }));
  const workers = [worker("w1"), worker("w2"), worker("w3")];
  const whole = { "/m/a.bin": ["w1", "w2"], "/m/b.bin": ["w1"] };
  assert.deepEqual(plan({ wanted, workers }, whole), ["/m/b.bin -> w2"]);
  assert.deepEqual(plan({ wanted, workers }, whole, { "/m/a.bin": ["w3"], "/m/b.bin": ["w3"] }), []);
  assert.deepEqual(plan({ wanted, workers }), ["/m -> w1,w2"]);
});

test("no worker gets more than it has space for, and files that fit nowhere are reported", () => {
  const wanted = [
    { file: file("/a", 600), copies: 2 },
    { file: file("/b", 600), copies: 1 },
  ];
  assert.deepEqual(plan({ wanted, workers: [worker("w1", 1000), worker("w2", 700)] }), [
    "/a -> w1,w2",
    "/b ->  (1 lack)",
  ]);
});

test("a replacement copy prefers the location of the lost one", () => {
  const near = "c/eu/z1/h1" as Place;
  const workers = [worker("far", 9000, "c/us/z1/h1"), worker("near", 1000, "c/eu/z2/h2")];
  assert.deepEqual(plan({ wanted: [{ file: file("/a"), copies: 1, near }], workers }), ["/a -> near"]);
});

test("copies above the maximum are removed from the fullest workers, and pinned ones stay", () => {
  const holders = ["w1", "w2", "w3"] as WorkerId[];
  const freeBytes: Record<string, number> = { w1: 300, w2: 100, w3: 200 };
  const surplus = surplusCopies(
    [
      { file: file("/a"), max: 1, holders },
      { file: file("/b"), max: 3, holders },
      { file: file("/c", 1, true), max: 1, holders },
    ],
    (id) => freeBytes[id] ?? 0,
  );
  assert.deepEqual(Object.fromEntries(surplus), { w2: ["id:/a"], w3: ["id:/a"] });
});

test("a file of a model that a client read elsewhere does not cost a whole copy of the model", () => {
  const freeBytes: Record<string, number> = { w1: 100, w2: 200, reader: 900 };
  const whole = ["w1", "w2"] as WorkerId[];
  const surplus = surplusCopies(
    [
      { file: file("/m/llm/a.safetensors"), max: 2, holders: whole },
      { file: file("/m/llm/config.json"), max: 2, holders: [...whole, "reader" as WorkerId] },
    ],
    (id) => freeBytes[id] ?? 0,
  );
  assert.deepEqual(Object.fromEntries(surplus), { reader: ["id:/m/llm/config.json"] });
});
