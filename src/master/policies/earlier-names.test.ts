import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { emptyName, type NameState } from "../rollout/state.ts";
import { Terms } from "../state/term.ts";
import { NameStore, type NameStoreParts } from "./name-store.ts";

const [v1, v2, v3] = [1, 2, 3].map((number) => ({ path: `/chat/v${number}` as Path }));

/** Returns what the store makes of the document of `prod`, and of that of `main`. */
function read(serving: NameState["serving"], rollout: object): (NameState | undefined)[] {
  const settings = new Map([
    ["alias//chat@prod", JSON.stringify({ path: "/chat@prod", target: serving, version: 1, history: [], rollout })],
    ["rollout//chat@main", JSON.stringify({ ...emptyName("/chat" as Path, "main"), serving, ...rollout })],
  ]);
  const documents = { setting: (key: string) => settings.get(key) };
  const terms = new Terms({ clock: new ManualClock(), logger: silentLogger });
  terms.begin();
  const parts = { terms, documents: () => documents, changedSettings: { listen: () => {} } };
  const store = new NameStore(parts as unknown as NameStoreParts);
  return ["/chat@prod", "/chat@main"].map((path) => store.find(path as Path));
}

test("a rollout that a leader of 0.10.0 has begun can still abort itself to the previous version", () => {
  const finishing = { to: v2, from: v1, by: "policy chat", gates: { waves: [], autoAbort: true }, sites: [] };
  for (const state of read(v2, { finishing }))
    assert.partialDeepStrictEqual(state, { watch: { to: v2, autoAbort: true }, good: [v1] });
});

test("a watch ends if a leader of 0.10.0 has moved its name", () => {
  const watch = { to: v2, by: "policy chat", windowMs: 1 };
  const watched = (serving: NameState["serving"]) => read(serving, { watch }).map((state) => state?.watch?.to);
  assert.deepEqual([...watched(v2), ...watched(v3)], [v2, v2, undefined, undefined]);
});
