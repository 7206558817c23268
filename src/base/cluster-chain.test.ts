import assert from "node:assert/strict";
import { test } from "node:test";
import { type ClusterLink, chainMax, chainWith, isChainError } from "./cluster-chain.ts";
import { errorFromDocument, type HeadpondError } from "./errors.ts";
import type { ClusterId } from "./ids.ts";

const link = (id: string): ClusterLink => ({ id: id as ClusterId, name: `cluster ${id}` });

function failure(passed: readonly ClusterLink[], next: ClusterLink): HeadpondError {
  try {
    chainWith(passed, next);
  } catch (error) {
    return error as HeadpondError;
  }
  return assert.fail("no circle was found");
}

test("a cycle is named from its first cluster, and is recognized after serialization", () => {
  const error = failure([link("a"), link("b")], link("a"));
  assert.match(error.message, /cluster a \(a\) → cluster b \(b\) → cluster a \(a\)/);
  assert.ok(isChainError(errorFromDocument(JSON.parse(JSON.stringify(error)))));
});

test("a chain is limited to the maximum length", () => {
  let chain: readonly ClusterLink[] = [];
  for (let i = 0; i < chainMax; i++) chain = chainWith(chain, link(`c${i}`));
  assert.equal(chain.length, chainMax);
  assert.ok(isChainError(failure(chain, link("one too many"))));
});
