/**
 * Names a silent under store just before the deadline of a request that waits for it. Otherwise the caller would only
 * learn that its master has not answered. The call to the store continues, so a retry can still get its result.
 * A listing has no deadline, and may state how long it waits for a silent store.
 */

import type { Path } from "../../base/path.ts";
import { answerWithinMs, describeStore, silentStore } from "../../base/silent-store.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { wrapHandlers } from "../auth/rules/rules.ts";
import type { Leadership } from "../leader/leadership.ts";

type StreamRequest = { readonly path: Path; readonly recursive?: boolean; readonly storeTimeoutMs?: number };

/** Leaves the time to fall back on an earlier listing. */
const storeTimeoutMsMin = 4000;
const pollMs = 500;

export function namingSilentStores(handlers: Handlers<MasterMethods>, leadership: Leadership): Handlers<MasterMethods> {
  const { clock, sync } = leadership;
  const watched = <T>(work: Promise<T>, path: Path, context: RequestContext): Promise<T> => {
    const mount = leadership.mountOf(path);
    if (mount === undefined) return work;
    const waitMs = answerWithinMs(context.remainingMs());
    return new Promise((resolve, reject) => {
      const timer = clock.timer(waitMs, () => {
        if (sync.requests.silentMs(mount.id) > waitMs / 2)
          reject(silentStore(`${path}: the under store ${describeStore(mount)}`, "unknown"));
      });
      work.finally(() => timer.clear()).then(resolve, reject);
    });
  };
  return wrapHandlers(handlers, ({ name, isStream, handler }) => {
    // `mount` names the store that it checks.
    if (name === "mount") return handler;
    if (isStream)
      return (request, context) => {
        const items = handler(request, context) as AsyncIterable<unknown>;
        const asked = request as StreamRequest;
        return asked.storeTimeoutMs === undefined ? items : watchedStream(items, asked, leadership);
      };
    return (request, context) => {
      const reply = handler(request, context);
      if (!(reply instanceof Promise) || !Number.isFinite(context.deadlineMs) || leadership.mountCount === 0)
        return reply;
      const { from, path = from } = request as { readonly path?: unknown; readonly from?: unknown };
      return typeof path === "string" && path.startsWith("/") ? watched(reply, path as Path, context) : reply;
    };
  });
}

async function* watchedStream<T>(
  items: AsyncIterable<T>,
  request: StreamRequest,
  leadership: Leadership,
): AsyncGenerator<T> {
  const { clock, sync } = leadership;
  const timeoutMs = Math.max(storeTimeoutMsMin, request.storeTimeoutMs ?? 0);
  const iterator = items[Symbol.asyncIterator]();
  const next = () =>
    new Promise<IteratorResult<T>>((resolve, reject) => {
      const check = (): void => {
        const busy = leadership
          .mountsWithin(request.path)
          .filter(
            ({ path, mount }) =>
              (request.recursive === true || path === request.path) && sync.requests.silentMs(mount.id) > 0,
          );
        const [first] = busy;
        // The stream may be waiting for any store that still answers.
        if (first === undefined || busy.some(({ mount }) => sync.requests.silentMs(mount.id) < timeoutMs))
          timer = clock.timer(pollMs, check);
        else reject(silentStore(`${first.path}: the under store ${describeStore(first.mount)}`, "none"));
      };
      let timer = clock.timer(timeoutMs, check);
      iterator
        .next()
        .finally(() => timer.clear())
        .then(resolve, reject);
    });
  try {
    for (let step = await next(); step.done !== true; step = await next()) yield step.value;
  } finally {
    // It may still be waiting for the store.
    iterator.return?.().catch(() => {});
  }
}
