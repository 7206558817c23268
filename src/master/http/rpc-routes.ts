/** The master's RPC methods as `POST /api/v1/rpc/METHOD`. Streams are newline-delimited JSON. */

import type { HttpResponse } from "../../io/http/response.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import { type AnyMethod, notOverHttp } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { requestWithNames } from "./model-layer.ts";
import type { Route } from "./route.ts";

export const rpcPath = "/api/v1/rpc/";

type Handler = (request: unknown, context: RequestContext) => unknown;

export const rpcRoutes: readonly Route[] = Object.values(masterService.methods).flatMap((method: AnyMethod) => {
  const { summary } = method;
  const name = method.name as keyof MasterMethods;
  if (summary === notOverHttp) return [];
  const route = {
    method: "POST",
    path: rpcPath + name,
    operationId: name,
    summary,
    body: requestWithNames(method),
  } as const;
  const call: Route["serve"] = ({ handlers, body, context }) => (handlers[name] as Handler)(body, context);
  if (method.kind === "unary") return { ...route, reply: method.reply, serve: call };
  const serve: Route["serve"] = (exchange) => sendLines(call(exchange) as AsyncIterable<unknown>, exchange.response);
  return { ...route, reply: method.item, contentType: "application/x-ndjson", serve };
});

async function sendLines(stream: AsyncIterable<unknown>, response: HttpResponse): Promise<void> {
  const items = stream[Symbol.asyncIterator]();
  // Send the status only after the first item, so that an early failure is an HTTP error and not a broken stream.
  let next = await items.next();
  response.head(200, { "content-type": "application/x-ndjson", "cache-control": "no-store" });
  try {
    for (; next.done !== true; next = await items.next()) {
      await response.write(Buffer.from(`${JSON.stringify(next.value)}\n`));
    }
  } finally {
    await items.return?.();
  }
  response.end();
}
