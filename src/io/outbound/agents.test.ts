import assert from "node:assert/strict";
import http from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { boundAddress, listenOn } from "../tcp-network.ts";
import { OutboundAgents } from "./agents.ts";
import { readOutboundSettings } from "./settings.ts";

test("plain HTTP is addressed to the proxy, or tunnelled if Node does not show the agent its requests", async (t) => {
  const proxy = http.createServer((request, response) => response.end(`forwarded ${request.url}`));
  const origin = http.createServer((request, response) => response.end(`tunnelled ${request.url}`));
  proxy.on("connect", (_request, socket) =>
    socket.write("HTTP/1.1 200 OK\r\n\r\n", () => origin.emit("connection", socket)),
  );
  await listenOn(proxy, { host: "127.0.0.1", port: 0 });
  t.after(() => proxy.close());
  const outbound = readOutboundSettings({ HTTP_PROXY: `http://127.0.0.1:${boundAddress(proxy).port}` });
  const get = async ({ http: agent }: OutboundAgents): Promise<string> =>
    text(await new Promise<http.IncomingMessage>((resolve) => http.get("http://store.test/a", { agent }, resolve)));

  assert.equal(await get(new OutboundAgents({ outbound })), "forwarded http://store.test/a");
  const bypassed = new OutboundAgents({ outbound });
  Reflect.deleteProperty(bypassed.http, "addRequest");
  assert.equal(await get(bypassed), "tunnelled /a");
});
