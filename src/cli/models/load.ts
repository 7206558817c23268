/**
 * `load` caches a model on workers, and `free` evicts it. A load prints its plan, its progress against the minimum load
 * time, and the result per worker. It exits 0 only if every target worker has every byte, verified, and 5 if some files
 * failed or some objects have no valid path.
 */

import type { UnpricedLink } from "../../base/egress/egress.ts";
import { formatDollars } from "../../base/egress/price-input.ts";
import { describeMissedSaving, describeWireTraffic } from "../../base/egress/savings.ts";
import { describeUnpricedLink } from "../../base/egress/unpriced.ts";
import { HeadpondError, isHeadpondError, partlyDone } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { JobStatus, LoadPlan } from "../../base/jobs.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import { describeFreed } from "../../base/models/freed.ts";
import { leaseDurationMaxMs } from "../../base/models/leases.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { describeBase } from "../../base/models/planned-base.ts";
import { describeSelection, isImpliedPattern } from "../../base/models/selection.ts";
import { backticked, shell } from "../../base/shell.ts";
import { formatBytes, formatCount, formatDuration, parseDurationMs } from "../../base/units.ts";
import { throughOutages } from "../../client/job.ts";
import { type CachedVersion, loadedBy, type WantedModel } from "../../client/models/directory.ts";
import { movingAlias, selectionOfNames } from "../../client/models/name-paths.ts";
import type { ResolvedModel } from "../../client/models/resolve-name.ts";
import { loadablePath, newWarning } from "../../client/models/resolve-name.ts";
import { refuseRolledBack } from "../../client/models/rolled-back.ts";
import { loadSets } from "../artifacts/load-sets.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelHelp } from "../core/help.ts";
import { baseHelp, baseOfFlag, publishHint, resolveModel, wholeModelPath } from "../core/hub-path.ts";
import { holderHere, modelDirectories, workerHere } from "../core/model-directory.ts";
import { ProgressBar } from "../core/progress.ts";
import { selectionOfFlags, withSelectionFlags } from "../core/selection-flags.ts";
import { waitWithDeadline } from "../core/wait-deadline.ts";
import { parseCount } from "../fs/list.ts";

type LeaseTerms = { readonly durationMs: number; readonly endsWithBoot: boolean };

const progressIntervalMs = 200;
/** Long enough for an engine to start and read its weights. */
const leaseDefault = "10m";
/** The plan mentions `--weights auto` if that saves at least this share. */
const autoSavingMin = 0.01;
const failuresShownMax = 20;

export function addLoad({ program, signal }: Commands): void {
  const command = leaf(
    program,
    "load",
    "Load a model, file or tree into worker caches",
    "headpond load hf://org/name --to all",
    {
      details:
        "Prints the plan, then waits until every target worker has a verified copy. The job continues if you interrupt the command, or if it makes no progress for --timeout. Exits with code 5 if only some files were loaded.",
    },
  )
    .argument("<path>", modelHelp)
    .option(
      "--to <places>",
      "Target workers: all (default), a count, a location such as zone=a, label:KEY=VALUE, or worker=ID",
    );
  withSelectionFlags(command, "all")
    .option("--base <model>", baseHelp)
    .option("--plan", "Print the plan without loading")
    .option("--priority <p>", "Priority from 0 (lowest) to 9", "5")
    .option("--pin", "Protect the files from eviction")
    .option("--artifacts [for]", "Also load the model's compile caches: all, or those matching e.g. vllm-0.12,h100")
    .option("--detach", "Start the job and exit without waiting")
    .option("--path", "Load onto this machine's worker and print only the model's local directory")
    .option(
      "--lease <duration>",
      `With --path: protect the directory from eviction and free for this long, or 0 (default ${leaseDefault})`,
    )
    .hintOnError(publishHint)
    .run(signal, async (context, flags, word: string) => {
      const startedMs = context.clock.monotonicMs();
      const chosen = selectionOfFlags(flags);
      const resolved = await resolveModel(context, word);
      const path = loadablePath(resolved);
      const selected = selectionOfNames([resolved], chosen.selection);
      const wantedModel = { ...resolved, ...selected };
      const wantsPath = flags["path"] === true;
      const leaseTerms = parseLease(flags["lease"] as string | undefined, wantsPath);
      const to = String(flags["to"] ?? (wantsPath ? `worker=${await workerHere(context)}` : "all"));
      const request = { to, priority: parseCount(String(flags["priority"]), "--priority") };
      const base = await baseOfFlag(context, flags["base"]);
      const client = context.client();
      const worker = /^worker=(.+)$/.exec(to)?.[1] as WorkerId | undefined;
      const showLastWhole = async (refusal: unknown): Promise<0> => {
        if (!wantsPath) throw refusal;
        const whole = await modelDirectories(context).lastWhole(wantedModel, refusal);
        const cached = await modelDirectories(context).find(whole, worker);
        if (cached === undefined) throw refusal;
        await showDirectory(context, whole, cached, leaseTerms);
        return 0;
      };
      if (wantsPath) {
        // Reject an ambiguous path before loading every version below it.
        const present = await modelDirectories(context).find(wantedModel, worker).catch(showLastWhole);
        if (present === 0) return 0;
        // An alias pins one version, whatever its store has now.
        if (mayHaveAlias(path) && present !== undefined) {
          await showDirectory(context, wantedModel, present, leaseTerms);
          return 0;
        }
      }
      const noteWarning = (plan: LoadPlan): void => {
        const warning = newWarning(resolved, plan);
        if (warning !== undefined) context.output.note(`warning: ${warning}`);
      };
      if (flags["plan"] === true) {
        const plan = await client.planLoad(path, { ...request, ...selected, ...base, signal });
        noteWarning(plan);
        context.output.result(plan, () => showPlan(context, plan));
        return plan.problems.length === 0 ? 0 : 1;
      }
      const options = { ...request, pin: flags["pin"] === true, isStart: wantsPath, signal };
      const maxListingAgeMs = Math.floor(context.clock.monotonicMs() - startedMs);
      const load = await client.load(path, { ...options, ...selected, ...base, maxListingAgeMs }).catch(showLastWhole);
      if (load === 0) return 0;
      noteWarning(load.plan);
      const wanted = flags["artifacts"] as true | string | undefined;
      // Artifacts are small, and an engine needs them first.
      const extras = wanted === undefined ? [] : await loadSets(context, path, wanted, options);
      const job = load.started;
      if (!context.output.json && !wantsPath) showPlan(context, load.plan);
      else if (load.plan.base?.unused !== undefined) context.output.note(`the base ${describeBase(load.plan.base)}`);
      if (flags["detach"] === true) {
        context.output.message(job, `job ${job.id}: ${shell`headpond jobs watch ${job.id}`}`);
        return 0;
      }
      const finished = await follow(context, job);
      const code = jobExitCode(finished);
      let isPartly = (load.plan.inexpressible ?? 0) > 0;
      for (const extra of extras) {
        const { id, path: at, state } = await follow(context, extra);
        if (state === "succeeded") continue;
        isPartly = true;
        context.output.note(`${at} was not fully loaded: ${shell`headpond jobs show ${id}`} says why`);
      }
      if (wantsPath && code === 0) {
        const workers = finished.workers.map(({ worker }) => worker);
        const only = workers.length === 1 ? workers[0] : undefined;
        const here = only ?? (await workerHere(context, workers));
        const loaded = loadedBy(wantedModel, finished);
        const version = await loadedVersion(context, loaded, here);
        await refuseRolledBack(client, movingAlias(resolved), version, { signal });
        await showDirectory(context, wantedModel, version, leaseTerms, loaded);
        return 0;
      }
      if (wantsPath) {
        const { state } = finished;
        const reason = finished.failed[0]?.message ?? finished.reason ?? "headpond jobs show says why";
        context.output.note(`${path} was not fully loaded: job ${finished.id} ${state}: ${reason}`);
        return code;
      }
      context.output.result(finished, () => showJob(context, finished));
      return code === 0 && isPartly ? partlyDone : code;
    });
  leaf(program, "free", "Evict a model, file or tree from all worker caches", "headpond free /models/org/old", {
    details:
      "The under store is not changed. Overwritten commits are freed too, and may have no other copy. It skips files that are pinned, being loaded, or shared with another cached version. Files that are leased or open are freed when that use ends. Exits with code 5 if a worker was not reached.",
  })
    .argument("<path>", modelHelp)
    .run(signal, async (context, _flags, word: string) => {
      const path = await wholeModelPath(context, word, { command: "free", use: "cached" });
      const freed = await context
        .client()
        .free(path, { signal })
        .catch((error: unknown) => {
          if (!isHeadpondError(error, "not-found")) throw error;
          const message = `${error.message}: free does not look into the under store. Unless it was deleted, nothing is cached there; ${backticked`headpond why ${word}`} lists what remains of deleted files`;
          throw new HeadpondError("not-found", message, { cause: error, details: { ...error.details } });
        });
      const { unreached = [] } = freed;
      context.output.result(freed, () => {
        for (const line of describeFreed(freed)) context.output.line(line);
      });
      return unreached.length > 0 ? partlyDone : 0;
    });
}

/** Without `--lease`, the lease only covers the start of an engine, so it need not outlast a power cut. */
function parseLease(text: string | undefined, wantsPath: boolean): LeaseTerms {
  if (text !== undefined && !wantsPath)
    throw new HeadpondError("invalid", "--lease needs --path; without it use --pin");
  const durationMs = parseDurationMs(text ?? leaseDefault);
  if (durationMs <= leaseDurationMaxMs) return { durationMs, endsWithBoot: text === undefined };
  throw new HeadpondError(
    "invalid",
    `--lease ${text} exceeds the maximum of ${formatDuration(leaseDurationMaxMs)}: use --pin`,
  );
}

async function loadedVersion(context: Context, wanted: WantedModel, worker: WorkerId): Promise<CachedVersion> {
  using _retrying = context.retryingOutages();
  return await modelDirectories(context).loaded(wanted, worker);
}

/** Prints the directory only once it is leased. */
async function showDirectory(
  context: Context,
  wanted: ResolvedModel,
  found: CachedVersion,
  { durationMs, endsWithBoot }: LeaseTerms,
  loaded: WantedModel = wanted,
): Promise<void> {
  const terms = { kind: "timed", durationMs, endsWithBoot, holder: holderHere("load --path") } as const;
  const directories = modelDirectories(context);
  const acquiring =
    durationMs === 0
      ? directories.wait(loaded, found.worker).then((exported) => ({ ...exported, lease: undefined }))
      : directories.lease(found, terms).catch((error: unknown) => {
          if (!isHeadpondError(error, "not-found")) throw error;
          // Its drive has just stopped, or it was evicted.
          return context.client().acquireModel(wanted, { ...terms, worker: found.worker, signal: context.signal });
        });
  const { worker, path, commit, directory, lease } = await acquiring;
  const leased = lease === undefined ? {} : { lease: { id: lease.id, expiresMs: lease.expiresMs } };
  context.output.message({ worker, path, commit, directory, ...leased }, directory);
}

/** Follows a job to its end, with a progress bar on terminals unless `show` replaces it. With `--json` a load prints only one final document. */
export async function follow(context: Context, job: JobStatus, show?: (status: JobStatus) => void): Promise<JobStatus> {
  const bar = new ProgressBar(context.output, () => context.clock.monotonicMs());
  const { clock, flags } = context;
  using _retrying = context.retryingOutages();
  const commands = `${backticked`headpond jobs watch ${job.id}`} shows it, ${backticked`headpond jobs cancel ${job.id}`} stops it`;
  const subject = { what: `job ${job.id}`, remedy: `the job continues: ${commands}` };
  try {
    return await waitWithDeadline(context, subject, async (signal, onProgress) => {
      let last = job;
      try {
        const watch = async (onAnswer: () => void): Promise<void> => {
          for await (last of context.client().watchJob(job.id, { intervalMs: progressIntervalMs, signal })) {
            onAnswer();
            // Digests are checked after the last byte, which for a large file takes long and changes no count.
            const isVerifying = last.bytesTotal > 0 && last.bytesDone === last.bytesTotal;
            onProgress(
              isVerifying ? clock.monotonicMs() : last.bytesDone,
              ...last.workers.map(({ filesDone }) => filesDone),
            );
            if (show === undefined) showProgress(bar, last);
            else show(last);
          }
        };
        await throughOutages(
          { clock, signal, timeoutMs: flags.timeout === undefined ? undefined : context.timeoutMs },
          watch,
        );
        return last;
      } catch (error) {
        if (signal.aborted) {
          throw new HeadpondError("cancelled", `stopped watching, but job ${job.id} continues: ${commands}`);
        }
        if (!isHeadpondError(error) || !error.retryable) throw error;
        const message = `job ${job.id} continues, but the masters stopped answering (${error.message}): ${commands}`;
        throw new HeadpondError("unavailable", message, { cause: error });
      }
    });
  } finally {
    bar.clear();
  }
}

function showProgress(bar: ProgressBar, status: JobStatus): void {
  bar.update({
    label: `loading ${versionLabel(status.path)}`,
    bytesDone: status.bytesDone,
    bytesTotal: status.bytesTotal,
    rate: status.rate,
    etaSeconds: status.etaSeconds,
    note: progressNote(status),
  });
}

/** The bound assumes at most compression, so a load with deltas may be far faster. */
function progressNote({ encoding, efficiency }: JobStatus): string | undefined {
  if (encoding !== undefined) return `${formatBytes(encoding.wireBytes)} on the wire`;
  return efficiency > 0 ? `${Math.round(efficiency * 100)} % of bound` : undefined;
}

export function showPlan(context: Context, plan: LoadPlan): void {
  const { output } = context;
  output.facts([
    [
      "plan",
      `${formatCount(plan.files, "file")}, ${formatBytes(plan.bytes)} in ${formatCount(plan.blocks, "block")} → ${formatCount(plan.workers.length, "worker")}`,
    ],
    ...selectionFacts(plan),
    ["there already", formatBytes(plan.cachedBytes)],
    ["from origin", formatBytes(plan.originBytes)],
    [
      "bound",
      plan.boundSeconds === 0
        ? "nothing to move"
        : `${formatDuration(plan.boundSeconds * 1000)} (${plan.rates.source})`,
    ],
    ...(plan.egress === undefined && plan.unpriced === undefined ? [] : [["price", priceOf(plan)] as const]),
    ...encodingFacts(plan),
  ]);
  if (plan.inexpressible !== undefined) {
    output.line(
      `left out: ${plan.inexpressible} objects, by their names or as links out of the mount; the leader's log names them`,
    );
  }
  if (plan.egress !== undefined) showLinks(context, plan.egress, plan.unpriced ?? []);
  for (const link of plan.unpriced ?? []) output.line(describeUnpricedLink(link));
  for (const pattern of (plan.unmatched ?? []).filter((each) => !isImpliedPattern(each)))
    output.line(`warning: the pattern '${pattern}' matches no file; write e.g. '*.pth' or 'original/*'`);
  for (const { message } of plan.exceeded ?? []) output.line(message);
  for (const problem of plan.problems) output.line(`cannot: ${problem}`);
}

function selectionFacts({ bytes, skipped, autoBytes }: LoadPlan): (readonly [string, string])[] {
  if (skipped !== undefined)
    return [["not selected", `${formatCount(skipped.files, "file")}, ${formatBytes(skipped.bytes)}`]];
  // Illustrations and training logs alone are not worth a hint.
  if (autoBytes === undefined || autoBytes > bytes * (1 - autoSavingMin)) return [];
  return [
    [
      "hint",
      `--weights auto would load ${formatBytes(autoBytes)} and save ${formatBytes(bytes - autoBytes)} per worker`,
    ],
  ];
}

function encodingFacts({ encoding, base }: LoadPlan): (readonly [string, string])[] {
  const facts: (readonly [string, string])[] = [];
  if (encoding !== undefined && encoding.wireBytes < encoding.plainBytes) {
    facts.push(["encoded", `about ${describeWireTraffic(encoding)}`]);
  }
  if (base !== undefined) facts.push(["base", describeBase(base)]);
  if (encoding?.entryWorker !== undefined) {
    facts.push(["entry worker", `${encoding.entryWorker} reads the origin, and keeps an evictable copy`]);
  }
  if (encoding?.missed !== undefined) facts.push(["missed saving", describeMissedSaving(encoding.missed)]);
  return facts;
}

function priceOf({ egress, unpriced }: LoadPlan): string {
  const { dollars = 0, copiesDollars = 0 } = egress ?? {};
  if (unpriced !== undefined) return dollars === 0 ? "unknown" : `unknown, at least ${formatDollars(dollars)}`;
  return `${formatDollars(dollars)}; a copy for each worker from the origin: ${formatDollars(copiesDollars)}`;
}

function showLinks(
  { output }: Context,
  { links }: NonNullable<LoadPlan["egress"]>,
  unpriced: readonly UnpricedLink[],
): void {
  if (links.length === 0) return;
  output.table(links, [
    {
      title: "FROM",
      value: ({ from, to, store }) => (store ? `${from} (origin)` : from === to ? `${from} (other zones)` : from),
    },
    { title: "TO", value: ({ to }) => to },
    { title: "BYTES", value: ({ bytes }) => formatBytes(bytes), align: "right" },
    {
      title: "PRICE",
      value: ({ from, to, dollars }) =>
        unpriced.some((link) => link.from === from && link.to === to) ? "unknown" : formatDollars(dollars),
      align: "right",
    },
  ]);
}

/** `originAmplification` compares with the plan, which has several origin reads where regions or zones read separately. */
function describeOriginReads({ originBytes, originAmplification, uniqueBytes }: JobStatus): string {
  const read = `${formatBytes(originBytes)} read from the under store`;
  const plannedCopies = originBytes / originAmplification / uniqueBytes;
  if (!(plannedCopies > 1.005)) return `${originAmplification.toFixed(2)} (${read})`;
  return `${(originBytes / uniqueBytes).toFixed(2)} (${read}; ${plannedCopies.toFixed(2)} planned, as the cheapest route)`;
}

export function showJob(context: Context, job: JobStatus): void {
  const { output } = context;
  output.table(job.workers, [
    { title: "WORKER", value: (row) => row.worker },
    { title: "STATE", value: (row) => output.state(row.ready ? "READY" : "FILLING") },
    { title: "FILES", value: (row) => `${row.filesDone}/${row.filesTotal}`, align: "right" },
    {
      title: "BYTES",
      value: (row) => `${formatBytes(row.bytesDone)} of ${formatBytes(row.bytesTotal)}`,
      align: "right",
    },
    { title: "FROM ORIGIN", value: (row) => formatBytes(row.originBytes), align: "right" },
  ]);
  const ended = job.finishedMs ?? job.createdMs;
  const seconds = Math.max(0.001, (ended - (job.startedMs ?? job.createdMs)) / 1000);
  output.line();
  output.facts([
    ["job", `${job.id} ${output.state(job.state)}${job.reason === undefined ? "" : ` (${job.reason})`}`],
    ...(job.selection === undefined ? [] : [["selection", describeSelection(job.selection)] as const]),
    ["origin / unique bytes", describeOriginReads(job)],
    ...(job.encoding === undefined ? [] : [["encoded", describeWireTraffic(job.encoding)] as const]),
    ...(job.finishedMs === undefined
      ? []
      : [["time", `${formatDuration(seconds * 1000)}, ${formatBytes(job.bytesDone / seconds)}/s in all`] as const]),
  ]);
  for (const failure of job.failed.slice(0, failuresShownMax)) {
    output.line(`failed: ${failure.path} on ${failure.worker}: ${failure.message} (${failure.code})`);
  }
  if (job.failed.length > failuresShownMax) output.line(`... and ${job.failed.length - failuresShownMax} more`);
  if (job.failed.length > 0) output.line(`try again: ${shell`headpond jobs retry ${job.id}`}`);
}

export function jobExitCode(job: JobStatus): number {
  switch (job.state) {
    case "succeeded":
    case "planning":
    case "running":
      return 0;
    case "partial":
      return partlyDone;
    case "failed":
    case "cancelled":
      return 1;
    default:
      return job.state satisfies never;
  }
}
