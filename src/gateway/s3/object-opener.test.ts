import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { HeadpondFile } from "../../client/file.ts";
import { ObjectOpener } from "./object-opener.ts";

const path = "/b/k" as Path;

/** A master that the test answers by hand. `etag` is the path's etag when a request arrives. */
function makeOpener(): {
  opener: ObjectOpener;
  answers: (() => void)[];
  content: { etag: string };
} {
  const content = { etag: "a-1" };
  const answers: (() => void)[] = [];
  const open = (): Promise<HeadpondFile> => {
    const file = {
      descriptor: { etag: content.etag },
      metadata: { attributes: {}, contentVersion: 1 },
    } as HeadpondFile;
    return new Promise((resolve) => answers.push(() => resolve(file)));
  };
  const client = { open } as unknown as HeadpondClient;
  return { opener: new ObjectOpener({ client, timeoutMs: 1000 }), answers, content };
}

test("requests that arrive during an open share the next one, and never get an older result", async () => {
  const { opener, answers, content } = makeOpener();
  const first = opener.open(path);
  content.etag = "b-2";
  const others = Array.from({ length: 50 }, () => opener.open(path));
  assert.equal(answers.length, 1);
  answers[0]?.();
  assert.equal((await first).stored.etag, "a-1");
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(answers.length, 2, "one request for all the others");
  answers[1]?.();
  for (const file of await Promise.all(others)) assert.equal(file.stored.etag, "b-2");
});
