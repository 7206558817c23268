/** `why`: what a pod, a model, a worker or a load is waiting for, and what to do about it. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import type { JobId } from "../../base/ids.ts";
import { withModelNames } from "../../base/models/model-label.ts";
import { backticked, shell } from "../../base/shell.ts";
import { blockingFindings, checkCluster, type Finding } from "../../base/status/checks.ts";
import { describePod, isBlocked, type PendingPod } from "../../base/status/pods.ts";
import { describeRemaining, type RemainingCopy } from "../../base/status/remaining-copies.ts";
import { describeReader, type Wait, waitLimits } from "../../base/status/waits.ts";
import { formatDuration } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { allVersionsPath } from "../core/hub-path.ts";
import { explainSilence } from "../core/waiting-masters.ts";
import { formatTime } from "../fs/list.ts";

const problemsShownMax = 5;
/** How often a slow request is checked for a stalled store. */
const stallCheckMs = 3000;

/** The fields besides `waits` are those of the most urgent wait, if there is one. */
type Answer = {
  readonly cause: string;
  readonly message: string;
  readonly remedy?: string;
  readonly waits: readonly Wait[];
  /** Pods that wait for a model volume. They come before the waits. */
  readonly pods?: readonly PendingPod[];
  /** Copies of deleted files at or below the path. `copyCount` includes those that are not listed. */
  readonly copies?: readonly RemainingCopy[];
  readonly copyCount?: number;
  /** Problems of the cluster that can stop a start or a save. */
  readonly problems?: readonly Finding[];
};

export function addWhy({ program, signal }: Commands): void {
  leaf(program, "why", "Explain what a pod, model, worker or load is waiting for", "headpond why /models/acme/tiny", {
    details:
      "Gives each waiting reader, load and rollout one cause, with its start, the time left and a remedy, most urgent first. Includes loads that failed in the last hour, and reads that failed in the last minute. For a deleted path, it lists the copies that workers and sites still have. Works without a leader.",
  })
    .argument(
      "[what]",
      "A model, a job id, a worker's id, host or address, or a client's pod, IP address or caller. Default: the whole cluster",
    )
    .run(signal, async (context, _flags, word: string | undefined) => {
      const name = word?.trim() ?? "";
      const found = await askUnlessStalled(context, name).catch(async (error: unknown) => {
        throw await explainSilence(context, error);
      });
      const answer = await withProblems(context, found, name);
      context.output.result(answer, () => show(context, answer));
    });
}

/** Resolving a model's name may wait for the very store that the user is waiting for. */
async function askUnlessStalled(context: Context, word: string): Promise<Answer> {
  const done = new AbortController();
  const signal = AbortSignal.any([context.signal, done.signal]);
  const stalled = async (): Promise<Answer> => {
    for (;;) {
      await context.clock.sleep(stallCheckMs, signal);
      const problems = await blockingProblems(context, signal).catch(() => []);
      const found = problems.find(({ code }) => code === "mount-stalled");
      if (found !== undefined) return answerOfProblem(found);
    }
  };
  try {
    return await Promise.race([ask(context, word), stalled()]);
  } finally {
    done.abort();
  }
}

async function ask(context: Context, word: string): Promise<Answer> {
  const { signal } = context;
  const client = context.client();
  if (word === "") {
    const answer = answerOf(await client.why({ signal }), "no reader, load or rollout is waiting");
    return withPods(answer, (await pendingPods(context, answer.waits)).filter(isBlocked));
  }
  if (/^[1-9][0-9]{0,14}$/.test(word)) {
    const job = Number(word) as JobId;
    const waits = await client.why({ job, signal });
    if (waits.length > 0) return answerOf(waits, "");
    const { path, state } = await client.job(job, { signal });
    return answerOf([], `load ${job} of ${path} is not waiting: its state is ${state}`);
  }
  const onWorker = word.includes("/") ? undefined : await ifFound(client.why({ worker: word, signal }));
  // A pod in the host's network has the address of its node, and may read from another node's worker.
  const ofClient = (await client.why({ client: word, signal })).filter(
    ({ message }) => !onWorker?.some((wait) => wait.message === message),
  );
  const firsts = await client.why({ limit: 1, signal });
  const [first] = firsts;
  const named = [...(onWorker ?? []), ...ofClient];
  // The waits say more about a pod whose load is running.
  const pods = (await pendingPods(context, firsts))
    .filter(({ pod, node }) => pod === word || pod.endsWith(`/${word}`) || node === word)
    .filter((pod) => isBlocked(pod) || named.length === 0);
  if (onWorker !== undefined || named.length + pods.length > 0)
    return withPods(answerOf(named, `no reader or load is waiting on ${word}`), pods);
  // Only a leader resolves names.
  if (first?.kind === "cluster")
    return answerOf(await client.why({ ...(word.startsWith("/") && { path: word }), signal }), "");
  const path = await ifFound(allVersionsPath(context, word));
  const waits = path === undefined ? [] : await client.why({ path, signal });
  const deleted = path && (await client.remainingCopies(path, { signal }));
  const { copies = [], count: copyCount = 0 } = deleted || {};
  const remaining = copyCount === 0 ? {} : { copies, copyCount };
  if (waits.length > 0) return { ...answerOf(waits, ""), ...remaining };
  const copy = copies.find(({ reason }) => reason !== "unknown");
  if (copy !== undefined) {
    const { message, remedy } = describeRemaining(copy);
    return { cause: "deleted", message, ...defined({ remedy }), waits, ...remaining };
  }
  if (path === undefined || (await ifFound(client.stat(path, { signal }))) === undefined) {
    const doubts = copies.slice(0, problemsShownMax).map((each) => `. But ${describeRemaining(each).message}`);
    const remedy = `see headpond status, or run ${shell`headpond load ${word}`}${doubts.join("")}`;
    throw new HeadpondError(
      "not-found",
      `${word} is not a worker, a waiting client or a model that was requested: ${remedy}`,
    );
  }
  const message = `no load of ${path} is running, and the masters know no model there yet`;
  return { cause: "not-requested", message, remedy: `Run ${backticked`headpond load ${word}`}.`, waits };
}

/** A problem is the cause only if nothing else is, and it concerns what was asked for. */
async function withProblems(context: Context, answer: Answer, word: string): Promise<Answer> {
  if (answer.waits[0]?.kind === "cluster") return answer;
  const problems = await blockingProblems(context, context.signal);
  if (problems.length === 0) return answer;
  const first = problems.find(({ worker }) => word === "" || word === worker);
  if (answer.cause !== "none" || first === undefined) return { ...answer, problems };
  return { ...answerOfProblem(first), problems };
}

async function blockingProblems(context: Context, signal: AbortSignal): Promise<Finding[]> {
  const client = context.client();
  const cluster = await client.cluster({ signal }).catch(ignoring("denied"));
  return cluster === undefined ? [] : blockingFindings(checkCluster(await client.facts(cluster, { signal })));
}

function answerOfProblem(problem: Finding): Answer {
  const { check, message, remedy } = problem;
  return {
    cause: "cluster-problem",
    message: `${check}: ${message}`,
    ...defined({ remedy }),
    waits: [],
    problems: [problem],
  };
}

/** Empty without a leader, and if the caller may not see pods. */
async function pendingPods(context: Context, waits: readonly Wait[]): Promise<readonly PendingPod[]> {
  if (waits[0]?.kind === "cluster") return [];
  try {
    return (await context.client().kubernetesStatus({ signal: context.signal })).pods;
  } catch (error) {
    if (isHeadpondError(error, "denied")) return [];
    throw error;
  }
}

function withPods(answer: Answer, pods: readonly PendingPod[]): Answer {
  const [first] = pods;
  if (first === undefined) return answer;
  const { message, remedy } = describePod(first);
  return { cause: first.cause, message, ...(remedy && { remedy }), waits: answer.waits, pods };
}

function ifFound<T>(pending: Promise<T>): Promise<T | undefined> {
  return pending.catch(ignoring("not-found"));
}

function answerOf(waits: readonly Wait[], otherwise: string): Answer {
  const [first] = waits;
  if (first === undefined) return { cause: "none", message: otherwise, waits };
  const { cause, message, remedy } = first;
  return { cause, message, ...defined({ remedy }), waits };
}

function some(names: readonly string[], count: number): string {
  return `${names.join(", ")}${count > names.length ? ` and ${count - names.length} more` : ""}`;
}

function show({ output }: Context, answer: Answer): void {
  const { cause, message, remedy, waits, pods = [], problems = [], copies = [], copyCount = 0 } = answer;
  for (const [i, pod] of pods.entries()) {
    const described = describePod(pod);
    const facts = { cause: pod.cause, detail: pod.detail, since: formatTime(pod.sinceMs), remedy: described.remedy };
    if (i > 0) output.line();
    output.line(described.message);
    output.facts(Object.entries(facts).flatMap(([label, value]) => (value ? [[`  ${label}`, value] as const] : [])));
  }
  if (waits.length + pods.length === 0 && cause !== "cluster-problem" && cause !== "deleted")
    for (const line of [message, remedy]) if (line !== undefined) output.line(withModelNames(line));
  for (const [i, wait] of waits.entries()) {
    const { workers = [], workerCount = 0, readers = [], readerCount = 0, sinceMs, etaSeconds } = wait;
    const facts = [
      ["cause", wait.cause],
      ["detail", wait.detail],
      ["workers", workerCount > 1 ? some(workers, workerCount) : undefined],
      ["clients", readers.length > 0 ? some(readers.map(describeReader), readerCount) : undefined],
      ["since", sinceMs === undefined ? undefined : formatTime(sinceMs)],
      ["time left", etaSeconds === undefined ? undefined : formatDuration(etaSeconds * 1000)],
      ["remedy", wait.remedy],
    ] as const;
    if (i + pods.length > 0) output.line();
    output.line(withModelNames(wait.message));
    output.facts(facts.flatMap(([label, value]) => (value === undefined ? [] : [[`  ${label}`, value] as const])));
  }
  for (const [i, copy] of copies.entries()) {
    const described = describeRemaining(copy);
    if (i + waits.length > 0) output.line();
    output.line(described.message);
    if (described.remedy !== undefined) output.facts([["  remedy", described.remedy]]);
  }
  if (copyCount > copies.length) output.note(`${copyCount - copies.length} more copies remain: name a longer path`);
  for (const [i, problem] of problems.slice(0, problemsShownMax).entries()) {
    if (i > 0 || cause !== "cluster-problem") output.line();
    output.line(`problem with ${problem.check}: ${problem.message}`);
    if (problem.remedy !== undefined) output.facts([["  remedy", problem.remedy]]);
  }
  if (problems.length > problemsShownMax) output.note("`headpond doctor` lists all problems");
  if (waits.length >= waitLimits.listedDefault) output.note("there may be more: name a model, a worker or a job");
}
