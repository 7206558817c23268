/** `fs persist`: waits for the archive of a `workers://` mount, and checks that no file is still being written. */

import { HeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { parsePath } from "../../base/path.ts";
import { type ArchiveStatus, describeBacklog } from "../../base/status/archives.ts";
import { formatCount } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { ProgressBar } from "../core/progress.ts";
import { waitWithDeadline } from "../core/wait-deadline.ts";

/** Between lines of progress where there is no terminal. */
const noteIntervalMs = 10_000;

export function addFsPersist({ fs, signal }: Commands): void {
  leaf(
    fs,
    "persist",
    "Wait until a file or tree is completely in its store (advanced)",
    "headpond fs persist /runs/job-7",
    {
      details:
        "On a workers:// mount with the option archive, waits until the archive has every file that was written before the command started. " +
        "Fails without an archive, if the store refuses a file, after five minutes of other errors, or after --timeout without progress. The copy continues in each case. " +
        "On other mounts, writes go through to the under store, so only files that are still being written can be missing. Exits with code 5 if there are any.",
    },
  )
    .argument("<path>", "File or directory")
    .run(signal, async (context, _flags, word: string) => {
      const { output } = context;
      const path = parsePath(word);
      const client = context.client();
      const status = await client.stat(path, { signal });
      if (status.mount === undefined) {
        throw new HeadpondError("no-mount", `${path} is under no mount: there is no under store to persist it to`);
      }
      // Counted first, so that the result names no file that was written after the wait began.
      const { open, links, ...counted } = await countFiles(context, status);
      const archives = await waitForArchives(context, path);
      const archive = archives.find((each) => each.path === status.mount)?.archive;
      const files = counted.files - (archive === undefined ? 0 : links);
      output.result({ path, files, open, ...(archive === undefined ? {} : { archive, links }) }, () => {
        const where = archive === undefined ? `in ${status.mount}'s under store` : `in the archive ${archive}`;
        output.line(`${files - open.length} of ${files} files are ${where}`);
        for (const name of open) output.line(`being written: ${name}`);
        if (archive !== undefined && links > 0) output.note(`not archived: ${formatCount(links, "symbolic link")}`);
      });
      return open.length === 0 ? 0 : 5;
    });
}

/** `files` includes the links. */
async function countFiles(
  context: Context,
  status: FileStatus,
): Promise<{ files: number; links: number; open: string[] }> {
  const open: string[] = [];
  let files = 0;
  let links = 0;
  const { signal } = context;
  const rows = status.kind === "file" ? [status] : context.client().list(status.path, { recursive: true, signal });
  for await (const row of rows) {
    if (row.kind !== "file") continue;
    files++;
    if (row.linkTarget !== undefined) links++;
    if (!row.complete) open.push(row.path);
  }
  return { files, links, open };
}

async function waitForArchives(context: Context, path: string): Promise<readonly ArchiveStatus[]> {
  const { output, clock } = context;
  const bar = new ProgressBar(output, () => clock.monotonicMs());
  const startMs = clock.monotonicMs();
  let start: { readonly bytes: number; readonly leftBytes: number } | undefined;
  let notedMs = startMs;
  let lastError: string | undefined;
  const show = (archives: readonly ArchiveStatus[]): void => {
    const nowMs = clock.monotonicMs();
    const leftBytes = sum(archives, "bytes") - sum(archives, "uploadedBytes");
    start ??= { bytes: sum(archives, "bytes"), leftBytes };
    const rate = (Math.max(0, start.leftBytes - leftBytes) * 1000) / Math.max(1, nowMs - startMs);
    // An error without attempts is from before this command, and may be fixed.
    const error = archives.find((each) => each.error?.attempts && each.files + each.oldNames > 0)?.error?.message;
    if (error !== undefined && error !== lastError) {
      bar.clear();
      output.note(`retrying: ${error}`);
    }
    lastError = error;
    bar.update({
      label: `archiving ${path}`,
      bytesDone: Math.max(0, start.bytes - leftBytes),
      bytesTotal: start.bytes,
      rate,
      etaSeconds: rate > 0 ? leftBytes / rate : undefined,
      note: `${formatCount(sum(archives, "files"), "file")} left`,
    });
    if (output.interactive || nowMs - notedMs < noteIntervalMs) return;
    notedMs = nowMs;
    for (const each of archives) output.note(`${each.path}: ${describeBacklog(each)}`);
  };
  const subject = { what: `archive of ${path}`, remedy: "the copy continues, and `headpond doctor` shows its errors" };
  try {
    return await waitWithDeadline(context, subject, (signal, onProgress) =>
      context.client().persist(path, {
        signal,
        onProgress: (archives) => {
          onProgress(sum(archives, "files"), sum(archives, "uploadedBytes"), sum(archives, "oldNames"));
          show(archives);
        },
      }),
    );
  } finally {
    bar.clear();
  }
}

function sum(archives: readonly ArchiveStatus[], field: "files" | "bytes" | "uploadedBytes" | "oldNames"): number {
  return archives.reduce((total, archive) => total + archive[field], 0);
}
