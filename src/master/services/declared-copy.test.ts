import assert from "node:assert/strict";
import { test } from "node:test";
import type { MasterStatus } from "../../base/cluster.ts";
import { type DeclaredSource, parseDeclaredState } from "../../base/declared-state.ts";
import { Random } from "../../base/random.ts";
import { checkDeclaredCopies } from "../../base/status/declared-copies.ts";
import { silentLogger } from "../../io/logger.ts";
import type { JournalMember } from "../../journal/journal.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { StoredDocumentsParts } from "../policies/stored-documents.ts";
import { Terms } from "../state/term.ts";
import { DeclaredCopyFollower } from "./declared-copy.ts";

const ids = ["m1", "m2", "m3"];

/** Three masters with one journal, and a file each. A file's content is its name. */
class Masters {
  readonly down = new Set<string>();
  readonly #clock = new ManualClock();
  readonly #files = new Map<string, { readonly digest: string; readonly changedMs: number }>();
  readonly #followers = new Map<string, DeclaredCopyFollower>();
  #record: string | undefined;
  #writes = 0;

  constructor() {
    this.write("a", ...ids);
    for (const id of ids) this.restart(id);
  }

  write(digest: string, ...to: readonly string[]): void {
    const changedMs = ++this.#writes;
    for (const id of to) this.#files.set(id, { digest, changedMs });
  }

  restart(id: string): void {
    const read = () => ({ state: parseDeclaredState({}), ...(this.#files.get(id) ?? assert.fail()) });
    const source: DeclaredSource = { current: undefined, digest: undefined, read };
    const state = {
      terms: new Terms({ clock: this.#clock, logger: silentLogger }),
      documents: () => ({ setting: () => this.#record, settings: () => [] }),
      proposer: {
        nowMs: () => this.#writes,
        propose: async ({ value }: { value: string }) => void (this.#record = value),
      },
    } as unknown as StoredDocumentsParts;
    const members = () =>
      ids.map((each) => ({ id: each, reachable: !this.down.has(each), declaredDigest: this.#files.get(each)?.digest }));
    const dependencies = { id, source, state, clock: this.#clock, members: members as () => JournalMember[] };
    this.#followers.set(id, new DeclaredCopyFollower(dependencies));
  }

  /** Lets `leader` lead for ten seconds. Returns the applied content, with "!" if the leader refuses its own. */
  async lead(leader: string): Promise<string> {
    let mark = "";
    for (let pass = 0; pass < 5; pass++, await this.#clock.advance(2000)) {
      const accepted = this.#followers.get(leader)?.accept(new AbortController().signal);
      mark = (await accepted?.then(() => "").catch(() => "!")) ?? "";
      for (const [id, follower] of this.#followers) if (id !== leader && !this.down.has(id)) follower.observe();
    }
    return `${(JSON.parse(this.#record ?? "") as { digest: string }).digest}${mark}`;
  }
}

test("a leader whose copy has missed an update keeps the newer state, until the update arrives", async () => {
  const masters = new Masters();
  await masters.lead("m1");
  masters.write("b", "m1");
  assert.equal(await masters.lead("m1"), "b");
  masters.down.add("m1");
  assert.equal(await masters.lead("m2"), "b!");
  masters.write("b", "m2");
  assert.equal(await masters.lead("m2"), "b");
});

test("a deliberate return to earlier content is applied, also across an election and a restart of all", async () => {
  const masters = new Masters();
  await masters.lead("m1");
  masters.write("b", ...ids);
  await masters.lead("m1");
  masters.write("a", ...ids);
  masters.down.add("m1");
  assert.equal(await masters.lead("m2"), "a");
  masters.down.clear();
  masters.write("b", ...ids);
  for (const id of ids) masters.restart(id);
  assert.equal(await masters.lead("m3"), "b");
});

test("a rollback that restarts the masters is applied while one of them is down", async () => {
  const masters = new Masters();
  await masters.lead("m1");
  masters.write("b", ...ids);
  await masters.lead("m1");
  masters.write("a", "m2", "m3");
  for (const id of ["m2", "m3"]) masters.restart(id);
  assert.equal(await masters.lead("m2"), "b!");
  masters.down.add("m1");
  assert.equal(await masters.lead("m2"), "a");
});

test("however updates, restarts and elections interleave, the state never goes back, and ends at the last", async () => {
  for (let seed = 1; seed <= 100; seed++) {
    const random = new Random(seed);
    const masters = new Masters();
    // The version that each master has. Each gets them in order, skips some, and may get them late.
    const versions = new Map(ids.map((id) => [id, 0]));
    masters.write("0", ...ids);
    let newest = 0;
    let applied = 0;
    for (let step = 0; step < 30; step++) {
      const id = random.pick(ids);
      // A version that was never applied and arrives late cannot be told from a new one, so only applied ones do.
      const next = random.chance(0.3) ? ++newest : applied;
      if (random.chance(0.5) && next > (versions.get(id) ?? 0)) {
        versions.set(id, next);
        masters.write(String(next), id);
      }
      if (random.chance(0.2)) masters.restart(random.pick(ids));
      const [leader, other] = [random.pick(ids), random.pick(ids)];
      if (other !== leader && random.chance(0.3)) masters.down.add(other);
      const now = Number.parseInt(await masters.lead(leader), 10);
      masters.down.clear();
      assert.ok(now >= applied, `seed ${seed}: version ${now} after ${applied}`);
      applied = now;
    }
    masters.write(String(newest), ...ids);
    assert.equal(await masters.lead(random.pick(ids)), String(newest), `seed ${seed}`);
  }
});

test("doctor names the masters whose copies differ", () => {
  const rows = (...digests: string[]) => digests.map((declaredDigest, i) => ({ id: ids[i], declaredDigest }));
  assert.deepEqual(checkDeclaredCopies(rows("a", "a", "a") as MasterStatus[]), []);
  const [finding] = checkDeclaredCopies(rows("b", "a", "a") as MasterStatus[]);
  assert.equal(finding?.message, "the masters' copies differ: b on m1; a on m2, m3");
});
