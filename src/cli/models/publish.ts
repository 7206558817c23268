/** `publish`: uploads a local directory as a new version of a model, and optionally waits for its rollout. */

import { homedir } from "node:os";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { describeSelection } from "../../base/models/selection.ts";
import { withoutTrainingState } from "../../base/models/training-state.ts";
import { literalPattern, shell } from "../../base/shell.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import type { ManifestOptions } from "../../client/models/local-version.ts";
import type { PublishedModel, PublishPlan } from "../../client/models/publish.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { ProgressBar } from "../core/progress.ts";
import { collectPatterns, selectionOfFlags } from "../core/selection-flags.ts";
import { waitWithDeadline } from "../core/wait-deadline.ts";
import { awaitPublished } from "./publish-wait.ts";

const skippedShownMax = 10;

export function addPublish({ program, signal }: Commands): void {
  const example = "headpond publish ./checkpoint acme/chat --wait";
  leaf(program, "publish", "Upload a directory as a new version of a model", example, {
    details:
      "The version gets the next number (v1, v2, ...) unless you name it, and becomes the model's main. Run the command again to resume an interrupted upload; after a finished one it returns the same version. Credential files, version control data and the metadata of Hub clients are not uploaded. With --wait, exit code 5 means that the version was uploaded but not rolled out.",
  })
    .argument("<directory>", "Local directory with the model's files")
    .argument("<model>", "org/name or a path, optionally with @version, e.g. acme/chat@v7")
    .option("--wait", "Wait until the version is loaded, its alias has moved, and following pods and engines serve it")
    .option("--include <pattern>", "Publish only matching files, e.g. '*.json' (repeatable)", collectPatterns)
    .option("--exclude <pattern>", "Skip matching files, e.g. 'checkpoint-*' (repeatable)", collectPatterns)
    .option("--dry-run", "Show the version and its files, check the permissions, and upload nothing")
    .option("--upload-all", "Also upload the files that the store could copy from an earlier version")
    .option("--force", "Publish even if a shard is missing, a file looks damaged or there are only checkpoints")
    .run(signal, async (context, flags, word: string, model: string) => {
      const directory = localPath(word);
      const { include = [], exclude = [] } = selectionOfFlags(flags).selection ?? {};
      const choice = { include, exclude, force: flags["force"] === true };
      if (flags["dryRun"] === true) {
        showDryRun(
          context,
          await context.client().planPublish(directory, model, { ...choice, signal: context.signal }),
        );
        return 0;
      }
      const published = await upload(context, directory, model, {
        ...choice,
        copyUnchanged: flags["uploadAll"] !== true,
      });
      if (published.copiedBytes > 0)
        context.output.note(`${formatBytes(published.copiedBytes)} of unchanged files were copied inside the store`);
      const { manifest: _, ...document } = published;
      const summary = `${published.action === "none" ? "already published as" : "published"} ${describe(published)}, commit ${published.commit.slice(0, 7)}`;
      if (flags["wait"] !== true) {
        context.output.message(document, summary);
        return 0;
      }
      context.output.note(summary);
      return awaitPublished(context, published, document);
    });
}

/** The argument is always local, so it needs no `./` or `file:`. */
function localPath(word: string): string {
  if (word.startsWith("file://")) return fileURLToPath(word);
  if (word === "") throw new HeadpondError("invalid", "the directory's name is empty: write . for the current one");
  return resolve(word.replace(/^file:/, "").replace(/^~(?=\/|$)/, homedir()));
}

function describe({ path, files, bytes }: PublishPlan): string {
  return `${modelLabel(path)}: ${formatCount(files, "file")}, ${formatBytes(bytes)}`;
}

function showDryRun(context: Context, plan: PublishPlan): void {
  const { output } = context;
  explain(context, plan);
  output.result(plan, () => {
    for (const { name, sizeBytes } of plan.manifest) output.line(`${formatBytes(sizeBytes).padStart(10)}  ${name}`);
    output.line(`${plan.action === "none" ? "already published as" : "would publish"} ${describe(plan)}`);
  });
}

function showSkipped({ output }: Context, skipped: PublishPlan["skipped"]): void {
  for (const { name, reason } of skipped.slice(0, skippedShownMax)) output.note(`skipped ${name}: ${reason}`);
  if (skipped.length > skippedShownMax)
    output.note(`skipped ${skipped.length - skippedShownMax} more, which --json lists`);
}

function explain(
  context: Context,
  { path, action, bytes, uploadBytes, manifest, skipped, unfinished }: PublishPlan,
): void {
  const { output } = context;
  showSkipped(context, skipped);
  const lean = withoutTrainingState(manifest.map(({ name }) => name));
  if (lean !== undefined) {
    const stateBytes = manifest.reduce((sum, file) => sum + (file.isTrainingState ? file.sizeBytes : 0), 0);
    output.note(
      `${formatBytes(stateBytes)} of ${formatBytes(bytes)} is training state, which is stored but not rolled out. To leave it out, add ${describeSelection(lean)}`,
    );
  }
  for (const other of unfinished) {
    output.note(
      `${modelLabel(other)} is an unfinished upload of other files. Unless it is still running, remove it: ${shell`headpond fs rm -r ${literalPattern(other)}`}`,
    );
  }
  if (action === "resume")
    output.note(`resuming ${modelLabel(path)}: ${formatBytes(uploadBytes)} of ${formatBytes(bytes)} left`);
}

async function upload(
  context: Context,
  directory: string,
  model: string,
  choice: ManifestOptions & { readonly copyUnchanged: boolean },
): Promise<PublishedModel> {
  const { clock, output, flags, timeoutMs } = context;
  const bar = new ProgressBar(output, () => clock.monotonicMs());
  const subject = { what: `upload of ${directory}`, remedy: "`headpond doctor` checks the workers and under stores" };
  const shownErrors = new Set<string>();
  let beganMs = clock.monotonicMs();
  let skippedCount = 0;
  let claimed: string | undefined;
  try {
    using scope = new DisposableStack();
    const published = await waitWithDeadline(context, subject, (signal, onProgress) =>
      context.client().publish(directory, model, {
        ...choice,
        ...(flags.timeout === undefined ? {} : { stallTimeoutMs: timeoutMs }),
        signal,
        onPlan: (plan) => {
          bar.clear();
          explain(context, plan);
          scope.use(context.retryingOutages());
          skippedCount = plan.skipped.length;
          claimed = modelLabel(plan.path);
          beganMs = clock.monotonicMs();
        },
        onProgress: ({ step, path, bytesDone, bytesTotal }) => {
          const nowMs = clock.monotonicMs();
          const rate = bytesDone / Math.max(0.001, (nowMs - beganMs) / 1000);
          const etaSeconds = rate === 0 ? undefined : (bytesTotal - bytesDone) / rate;
          bar.update({ label: `${step} ${modelLabel(path)}`, bytesDone, bytesTotal, rate, etaSeconds });
          onProgress(nowMs);
        },
        onRetry: ({ message }) => {
          bar.clear();
          if (!shownErrors.has(message)) output.note(`retrying: ${message}`);
          shownErrors.add(message);
        },
      }),
    ).finally(() => bar.clear());
    showSkipped(context, published.skipped.slice(skippedCount));
    return published;
  } catch (error) {
    const isResumable = claimed !== undefined && !isHeadpondError(error, "version-mismatch", "not-found");
    if (isResumable) output.note(`${claimed} keeps the files that have arrived: run the same command again to resume`);
    throw error;
  }
}
