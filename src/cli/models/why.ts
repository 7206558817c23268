/** `why`: what a model, a worker or a load is waiting for, and what to do about it. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { JobId } from "../../base/ids.ts";
import { type Wait, waitLimits } from "../../base/status/waits.ts";
import { formatDuration } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { allVersionsPath } from "../core/hub-path.ts";
import { formatTime } from "../fs/list.ts";

/** The fields besides `waits` are those of the most urgent wait, if there is one. */
type Answer = {
  readonly cause: string;
  readonly message: string;
  readonly remedy?: string;
  readonly waits: readonly Wait[];
};

export function addWhy({ program, signal }: Commands): void {
  leaf(program, "why", "Explain what a model, worker or load is waiting for", "headpond why /models/acme/tiny", {
    details:
      "Gives each load and rollout one cause, with its start, the time left and a remedy, most urgent first. Includes loads that failed in the last hour. Readers that have no load are not shown.",
  })
    .argument("[what]", "A model, a worker's id, host or address, or a job id. Default: the whole cluster")
    .run(signal, async (context, _flags, word: string | undefined) => {
      const answer = await ask(context, word?.trim() ?? "");
      context.output.result(answer, () => show(context, answer));
    });
}

async function ask(context: Context, word: string): Promise<Answer> {
  const { signal } = context;
  const client = context.client();
  if (word === "") return answerOf(await client.why({ signal }), "no load or rollout is waiting");
  if (/^[1-9][0-9]{0,14}$/.test(word)) {
    const job = Number(word) as JobId;
    const waits = await client.why({ job, signal });
    if (waits.length > 0) return answerOf(waits, "");
    const { path, state } = await client.job(job, { signal });
    return answerOf([], `load ${job} of ${path} is not waiting: its state is ${state}`);
  }
  const onWorker = word.includes("/") ? undefined : await ifFound(client.why({ worker: word, signal }));
  if (onWorker !== undefined) return answerOf(onWorker, `no load is waiting on ${word}`);
  const path = await ifFound(allVersionsPath(context, word));
  const waits = path === undefined ? [] : await client.why({ path, signal });
  if (waits.length > 0) return answerOf(waits, "");
  if (path === undefined || (await ifFound(client.stat(path, { signal }))) === undefined) {
    const remedy = `see headpond status, or run headpond load ${word}`;
    throw new HeadpondError("not-found", `${word} is neither a worker nor a model that was requested: ${remedy}`);
  }
  const message = `no load of ${path} is running, and the masters know no model there yet`;
  return { cause: "not-requested", message, remedy: `Run \`headpond load ${word}\`.`, waits };
}

async function ifFound<T>(pending: Promise<T>): Promise<T | undefined> {
  try {
    return await pending;
  } catch (error) {
    if (isHeadpondError(error, "not-found")) return undefined;
    throw error;
  }
}

function answerOf(waits: readonly Wait[], otherwise: string): Answer {
  const [first] = waits;
  if (first === undefined) return { cause: "none", message: otherwise, waits };
  const { cause, message, remedy } = first;
  return { cause, message, ...(remedy === undefined ? {} : { remedy }), waits };
}

function show({ output }: Context, { message, remedy, waits }: Answer): void {
  if (waits.length === 0) for (const line of [message, remedy]) if (line !== undefined) output.line(line);
  for (const [i, wait] of waits.entries()) {
    const { workers = [], workerCount = 0, sinceMs, etaSeconds } = wait;
    const more = workerCount > workers.length ? ` and ${workerCount - workers.length} more` : "";
    const facts = [
      ["cause", wait.cause],
      ["detail", wait.detail],
      ["workers", workerCount > 1 ? `${workers.join(", ")}${more}` : undefined],
      ["since", sinceMs === undefined ? undefined : formatTime(sinceMs)],
      ["time left", etaSeconds === undefined ? undefined : formatDuration(etaSeconds * 1000)],
      ["remedy", wait.remedy],
    ] as const;
    if (i > 0) output.line();
    output.line(wait.message);
    output.facts(facts.flatMap(([label, value]) => (value === undefined ? [] : [[`  ${label}`, value] as const])));
  }
  if (waits.length >= waitLimits.listedDefault) output.note("there may be more: name a model, a worker or a job");
}
