import assert from "node:assert/strict";
import {
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readlinkSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import * as fc from "fast-check";
import { type ErrorCode, HeadpondError } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import { type Path, pathNames } from "../base/path.ts";
import { testSeed } from "../testing/seed.ts";
import { followLinks } from "./links.ts";

const codes: Readonly<Record<string, ErrorCode>> = {
  ENOENT: "not-found",
  ENOTDIR: "not-a-directory",
  ELOOP: "invalid",
};

/** A `stat` that follows no link, as that of the masters. */
function statIn(root: string) {
  return async (path: Path): Promise<FileStatus> => {
    let at = root;
    for (const name of pathNames(path)) {
      if (!lstatSync(at).isDirectory()) throw new HeadpondError("not-a-directory", at);
      at = join(at, name);
      if (lstatSync(at, { throwIfNoEntry: false }) === undefined) throw new HeadpondError("not-found", at);
    }
    const found = lstatSync(at);
    const link = found.isSymbolicLink() ? { linkTarget: readlinkSync(at) } : {};
    return { path, kind: found.isDirectory() ? "directory" : "file", ...link } as FileStatus;
  };
}

test("links are followed as the kernel follows them", async (context) => {
  const root = realpathSync(mkdtempSync(join(tmpdir(), "headpond-links-")));
  context.after(() => rmSync(root, { recursive: true }));
  mkdirSync(join(root, "d/d"), { recursive: true });
  for (const file of ["f", "d/f", "d/d/f"]) writeFileSync(join(root, file), "");
  const places = ["l", "d/l", "d/m", "d/d/l"];
  const text = (...names: string[]) =>
    fc.array(fc.constantFrom(...names), { minLength: 1, maxLength: 3 }).map((parts) => parts.join("/"));
  const targets = fc.array(text("d", "d", "f", "l", "m", "..", "."), { minLength: 4, maxLength: 4 });
  let found = 0;
  await fc.assert(
    fc.property(targets, text("d", "d", "l", "l", "m", "f"), async (chosen, path) => {
      for (const [i, place] of places.entries()) {
        rmSync(join(root, place), { force: true });
        symlinkSync(chosen[i] as string, join(root, place));
      }
      const actual = await followLinks(`/${path}` as Path, statIn(root)).then(
        (status) => join(root, status.path).replace(/\/$/, ""),
        (error: HeadpondError) => (error.message.includes("above the root") ? undefined : error.code),
      );
      if (actual === undefined) return;
      let expected: string | undefined;
      try {
        expected = realpathSync.native(join(root, path));
        found++;
      } catch (error) {
        expected = codes[(error as NodeJS.ErrnoException).code ?? ""];
      }
      assert.equal(actual, expected);
    }),
    { seed: testSeed(), numRuns: 500 },
  );
  assert.ok(found > 20, `only ${found} paths led anywhere`);
});
