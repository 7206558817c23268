import assert from "node:assert/strict";
import { test } from "node:test";
import { type HttpHandler, HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { HubProxy } from "./hub-proxy.ts";

const clock = new NodeClock();

async function serve(handler: HttpHandler) {
  const server = new HttpServer({ clock, logger: silentLogger, handler });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  return { url: `http://127.0.0.1:${port}`, [Symbol.asyncDispose]: () => server.close(0) };
}

test("the proxy translates the Hub's addresses, and keeps the cluster's token from it", async () => {
  await using hub = await serve(async ({ path, headers }, response) => {
    if (path.includes("/resolve/")) return response.empty(307, { location: "/api/resolve-cache/a?b=c" });
    const own = `http://${headers["host"]}`;
    response.json(200, { url: `${own}/datasets/a/b`, commitUrl: `${own}/a/b/commit/1`, by: headers["authorization"] });
  });
  const proxy = new HubProxy({ endpoint: ` ${hub.url}/`, mayBeMirror: false, outbound: undefined, clock });
  await using _closing = { [Symbol.asyncDispose]: () => proxy.close() };
  await using mirror = await serve((request, response) => {
    request.headers = { ...request.headers, "x-forwarded-prefix": "/secret" };
    return proxy.forward(request.target.slice("/secret".length), request, response);
  });
  const headers = { "user-agent": "unknown/None; hf_hub/0.36.2", authorization: "Bearer hp_own+hf_hub" };
  for (const path of ["repos/create", "models/a/b/commit/main?create_pr=1"]) {
    const answer = await fetch(`${mirror.url}/secret/api/${path}`, { method: "POST", headers });
    const expected = { url: "hf://datasets/a/b", commitUrl: "hf://a/b/commit/1", by: "Bearer hf_hub" };
    assert.deepEqual(await answer.json(), expected);
  }
  const moved = await fetch(`${mirror.url}/secret/a/b/resolve/main/c`, { method: "HEAD", redirect: "manual" });
  assert.equal(moved.headers.get("location"), "/secret/api/resolve-cache/a?b=c");
});
