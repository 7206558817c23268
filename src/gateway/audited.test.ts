import assert from "node:assert/strict";
import { test } from "node:test";
import type { AuditEntry } from "../base/auth/audit.ts";
import { HeadpondError } from "../base/errors.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpResponse } from "../io/http/response.ts";
import { audited } from "./audited.ts";

test("a gateway audits caller, action and outcome without the query, including anonymous rejections", async () => {
  const entries: AuditEntry[] = [];
  const ask = async (method: string, caller: string | undefined, status: number | HeadpondError): Promise<void> => {
    const handler = async (request: HttpRequest): Promise<void> => {
      request.caller = caller;
      if (typeof status !== "number") throw status;
    };
    const request = { method, path: "/a", target: "/a?X-Amz-Signature=1", remote: "h:1" } as unknown as HttpRequest;
    await audited("s3", handler, { record: (entry) => entries.push(entry) })(request, { status } as HttpResponse).catch(
      (error: unknown) => assert.equal(error, status),
    );
  };
  await ask("GET", "alice", 206);
  await ask("PUT", "alice", 200);
  await ask("PUT", "alice", 403);
  await ask("DELETE", "alice", 404);
  await ask("GET", undefined, new HeadpondError("unauthenticated", "no"));
  await ask("GET", undefined, 403);
  await ask("GET", undefined, 200);
  await ask("HEAD", "alice", 404);
  assert.deepEqual(
    entries.map(({ caller, action, target, outcome, isRead }) => [caller, action, target, outcome, isRead]),
    [
      ["alice", "GET", "/a", "ok", true],
      ["alice", "PUT", "/a", "ok", false],
      ["alice", "PUT", "/a", "denied", false],
      ["alice", "DELETE", "/a", "not-found", false],
      ["anonymous", "GET", "/a", "unauthenticated", false],
      ["anonymous", "GET", "/a", "denied", false],
      // Programs repeatedly look up many missing files.
      ["alice", "HEAD", "/a", "not-found", true],
    ],
  );
});
