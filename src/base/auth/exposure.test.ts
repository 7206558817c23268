import assert from "node:assert/strict";
import { test } from "node:test";
import { exposureWarning } from "./exposure.ts";

test("an exposed cluster gets a warning while it admits anonymous callers", () => {
  const open = { isReachable: true, isTlsRequired: false, isAccessOn: false };
  assert.match(exposureWarning(open) ?? "", /OPEN.*read, change and delete everything.*security\.md/);
  assert.match(exposureWarning({ ...open, isAccessOn: true }) ?? "", /PLAIN TEXT.*TLS/);
  assert.equal(exposureWarning({ ...open, isTlsRequired: true }), undefined);
  assert.equal(exposureWarning({ ...open, isReachable: false }), undefined);
});
