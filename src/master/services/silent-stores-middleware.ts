/**
 * Answers requests whose under store is silent. When most of a request's time has passed, it lets the request fall back
 * on what is known (state/silent-stores.ts).
 *
 * A request that still waits just before its deadline gets an error that names the store. Otherwise the caller would
 * only learn that its master has not answered. The call to the store continues, so a retry can still get its result.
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
/** The share of its timeout that a request waits for a store if it can do without. */
const patienceShare = 0.7;

export function namingSilentStores(handlers: Handlers<MasterMethods>, leadership: Leadership): Handlers<MasterMethods> {
  const { clock, sync } = leadership;
  const watched = <T>(work: Promise<T>, path: Path, context: RequestContext): Promise<T> => {
    const waitMs = answerWithinMs(context.remainingMs());
    const patienceMs = patienceShare * waitMs;
    return new Promise((resolve, reject) => {
      const nameStore = (): void => {
        const mount = leadership.mountOf(path);
        if (mount !== undefined && sync.silence.unansweredMs(mount.id) > waitMs / 2)
          reject(silentStore(`${path}: the under store ${describeStore(mount)}`, "unknown"));
      };
      let timer = clock.timer(patienceMs, () => {
        timer = clock.timer(waitMs - patienceMs, nameStore);
        for (const each of leadership.mountsWithin(path))
          sync.silence.noteDeadline(each.mount.id, each.path, patienceMs);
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
              (request.recursive === true || path === request.path) && sync.silence.unansweredMs(mount.id) > 0,
          );
        const [first] = busy;
        // The stream may be waiting for any store that still answers.
        if (first === undefined || busy.some(({ mount }) => sync.silence.unansweredMs(mount.id) < timeoutMs))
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
