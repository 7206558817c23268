/** The owners of leases in a refusal. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { describeLeasedSpace } from "./leased-space.ts";

test("a model counts once for each namespace that leases it, and other holders stay anonymous", () => {
  const leases = [
    { holder: "pod chat/a", directory: "/shared", bytes: 100 },
    { holder: "pod chat/b", directory: "/shared", bytes: 100 },
    { holder: "pod search/a", directory: "/shared", bytes: 100 },
    { holder: "pod search/a", directory: "/own", bytes: 50 },
    { holder: "vllm of alice", directory: "/private", bytes: 10 },
  ];
  assert.equal(
    describeLeasedSpace(leases),
    "leases protect 150 B for pods in namespace search, 100 B for pods in namespace chat, 10 B for other programs: see `headpond leases ls`",
  );
  assert.equal(describeLeasedSpace([]), undefined);
});
