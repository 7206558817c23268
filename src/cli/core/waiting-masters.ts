/** Explains silent masters that are waiting to start. Works where a master's configuration is, as in its pod. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Context } from "./context.ts";

/** Returns `error`, or a better one if it is about masters that say why they wait. */
export async function explainSilence(context: Context, error: unknown): Promise<unknown> {
  if (!isHeadpondError(error, "unavailable", "timeout")) return error;
  const reason = await reasonForWaiting(context).catch(() => undefined);
  if (reason === undefined) return error;
  return new HeadpondError("unavailable", `the masters are waiting to start: ${reason}`, { cause: error });
}

async function reasonForWaiting(context: Context): Promise<string | undefined> {
  const { config } = context.loadConfig();
  if (config["bootstrap.record"] === undefined) return undefined;
  const { probe } = await import("../../server/bootstrap-probe.ts");
  const runtime = (await import("../../server/serve.ts")).makeRuntime(config);
  const members = Object.values(config["journal.raft.members"]);
  const answers = await Promise.all(members.map((address) => probe(runtime, address)));
  return answers.find((answer) => answer?.reason !== undefined)?.reason;
}
