/** The engine tests are in the system tier. This one reports a README that they cannot follow in the main tier. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { enginePatterns, readmeCommand } from "./readme-commands.ts";

test("the README has one command for each engine test, with the model that the tests publish", () => {
  for (const engine of Object.keys(enginePatterns) as (keyof typeof enginePatterns)[])
    assert.match(readmeCommand(engine), /^[^#]* Qwen\/Qwen3-32B[^#]*$/);
});
