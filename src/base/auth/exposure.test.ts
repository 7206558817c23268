import assert from "node:assert/strict";
import { test } from "node:test";
import { exposureWarning } from "./exposure.ts";

test("only a cluster that was opened, or whose tokens travel in plain text, gets a warning", () => {
  const closed = { isReachable: true, isTlsRequired: false, isAccessOn: false, isOpen: false };
  const open = { ...closed, isOpen: true };
  assert.equal(exposureWarning(closed), undefined);
  assert.match(exposureWarning(open) ?? "", /OPEN.*its ports may read and replace every file.*security\.md/);
  assert.match(exposureWarning({ ...open, isTlsRequired: true }) ?? "", /OPEN.*its gateways/);
  assert.match(exposureWarning({ ...closed, isAccessOn: true }) ?? "", /PLAIN TEXT.*TLS/);
  assert.equal(exposureWarning({ ...open, isTlsRequired: true, isAccessOn: true }), undefined);
  assert.equal(exposureWarning({ ...open, isReachable: false }), undefined);
});
