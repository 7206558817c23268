/** Receives the body of any response into a ring, on an I/O thread if the response is on one. */

import { type Call, type CallOptions, runInline } from "../io-threads.ts";
import type { HttpClientResponse } from "./client-response.ts";
import { type ReceiveOrder, type ReceiveOutcome, receiveRun } from "./receive-run.ts";
import { exchangeOf } from "./thread-exchange.ts";

/** `order` makes the order for this or for another thread. */
export function receiveBody(
  response: HttpClientResponse,
  order: (isPosted: boolean) => ReceiveOrder,
  options: CallOptions<number, unknown>,
): Promise<ReceiveOutcome> {
  const exchange = exchangeOf(response);
  const posted = exchange === undefined ? undefined : order(true);
  if (exchange !== undefined && posted !== undefined && canPost(posted)) return exchange.receive(posted, options);
  const run = (given: ReceiveOrder, call: Call<number, unknown>) => receiveRun(response, given, call);
  return runInline({ name: "receive-run", run }, order(false), options);
}

function canPost({ ring, target }: ReceiveOrder): boolean {
  return !(ring.slots[0] instanceof Uint8Array) && typeof target?.file !== "object";
}
