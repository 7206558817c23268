/** `publish`: uploads a local directory as a new version of a model, and optionally waits for its rollout. */

import { createReadStream } from "node:fs";
import { open, stat } from "node:fs/promises";
import { homedir } from "node:os";
import { basename, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { HeadpondError, partlyDone } from "../../base/errors.ts";
import { Inspection } from "../../base/models/inspection.ts";
import { belongsToModel, isModelWeights, unfinishedFile } from "../../base/models/model-files.ts";
import { essentialAmong, missingFile } from "../../base/models/uploads.ts";
import { type Path, parsePath, rootPath } from "../../base/path.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { type PublishedModel, publishModel } from "../../client/models/publish.ts";
import { waitForRollout } from "../../client/models/rollout.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { localTree } from "../core/local-tree.ts";
import { ProgressBar } from "../core/progress.ts";
import { transferWithDeadline, waitWithDeadline } from "../core/wait-deadline.ts";

type LocalFile = { readonly name: string; readonly path: string; readonly sizeBytes: number };

export function addPublish({ program, signal }: Commands): void {
  const example = "headpond publish ./checkpoint acme/chat --wait";
  leaf(program, "publish", "Upload a directory as a new version of a model", example, {
    details:
      "The version gets the next number (v1, v2, ...) unless you name it, and becomes the model's main. Version control data and the metadata of Hub clients are not uploaded. With --wait, exit code 5 means that the version was uploaded but not rolled out.",
  })
    .argument("<directory>", "Local directory with the model's files")
    .argument("<model>", "org/name or a path, optionally with @version, e.g. acme/chat@v7")
    .option("--wait", "Wait until the model's policy has loaded the version and moved its alias")
    .option("--force", "Publish even if a shard is missing or a file looks damaged")
    .run(signal, async (context, flags, word: string, model: string) => {
      const directory = localPath(word);
      const files = await filesOf(directory);
      if (flags["force"] !== true) await requireValid(directory, files, context.signal);
      const bytes = files.reduce((total, { sizeBytes }) => total + sizeBytes, 0);
      const published = await upload(context, { directory, files, bytes }, model);
      const document = { ...published, files: files.length, bytes };
      const summary = `published ${published.path}: ${formatCount(files.length, "file")}, ${formatBytes(bytes)}, commit ${published.commit.slice(0, 7)}`;
      if (flags["wait"] !== true) {
        context.output.message(document, summary);
        return 0;
      }
      context.output.note(summary);
      const rollout = await wait(context, published);
      if (rollout.state === "done") {
        const { aliases, readyOn } = rollout;
        const ready = `${published.version} is READY on ${formatCount(readyOn.length, "worker")}`;
        const moved = aliases.map((alias) => `${published.model}@${alias} points to it`);
        context.output.message({ ...document, rollout }, [ready, ...moved].join(", and "));
        for (const { site, state, reason } of context.output.json ? [] : (rollout.sites ?? [])) {
          context.output.line(`site ${site}: ${reason ?? state}`);
        }
        return 0;
      }
      const { state, cause, reason } = rollout;
      context.output.result({ ...document, rollout: { state, cause, reason } }, () => {});
      context.output.note(`${published.path} has not been rolled out: ${reason}`);
      return partlyDone;
    });
}

/** The argument is always local, so it needs no `./` or `file:`. */
function localPath(word: string): string {
  if (word.startsWith("file://")) return fileURLToPath(word);
  if (word === "") throw new HeadpondError("invalid", "the directory's name is empty: write . for the current one");
  return resolve(word.replace(/^file:/, "").replace(/^~(?=\/|$)/, homedir()));
}

/** Throws unless all of the model's files can be uploaded, because a version never changes afterwards. */
async function filesOf(directory: string): Promise<LocalFile[]> {
  const status = await stat(directory).catch((error: Error) => {
    throw new HeadpondError("not-found", `${directory}: ${error.message}`, { cause: error });
  });
  if (!status.isDirectory()) {
    throw new HeadpondError("not-a-directory", `${directory} is a file: give the directory that contains the model`);
  }
  const files: LocalFile[] = [];
  const unfinished = new Map<string, string>();
  try {
    for await (const entry of localTree(directory)) {
      const target = unfinishedFile(entry.name);
      if (target !== undefined) unfinished.set(target, entry.path);
      if (!belongsToModel(entry.name)) continue;
      if (entry.kind === "left-out") throw new HeadpondError("invalid", `${entry.path} is ${entry.why}: remove it`);
      if (entry.kind === "file") files.push(entry);
    }
  } catch (error) {
    throw explainSystemError(error, directory) ?? error;
  }
  for (const { name } of files) unfinished.delete(name);
  const [temporary] = unfinished.values();
  if (temporary !== undefined) {
    throw new HeadpondError("invalid", `${temporary} is an unfinished download or copy: wait for it, or remove it`);
  }
  if (files.length === 0) throw new HeadpondError("invalid", `${directory} has no files`);
  return files;
}

/** The checks that a policy makes before a rollout, since `main` moves without one. Code and tokenizers need no weights. */
async function requireValid(directory: string, files: readonly LocalFile[], signal: AbortSignal): Promise<void> {
  const names = files.map(({ name }) => name);
  const inspected = files.map(({ name, path, sizeBytes }) => ({ path: parsePath(`/${name}`), id: path, sizeBytes }));
  const inspection = new Inspection<(typeof inspected)[number]>({
    read: ({ id }, position, length) => readRange(id, position, length),
  });
  const missing = essentialAmong(names).some(isModelWeights) ? missingFile(names) : undefined;
  const defect = missing ?? (await inspection.defectOf(rootPath, inspected, signal));
  if (defect === undefined) return;
  throw new HeadpondError("invalid", `${directory} is not a complete model: ${defect}. Repair it, or add --force`);
}

async function readRange(path: string, position: number, length: number): Promise<Uint8Array> {
  try {
    await using file = await open(path);
    const { buffer, bytesRead } = await file.read(Buffer.alloc(length), 0, length, position);
    return buffer.subarray(0, bytesRead);
  } catch (error) {
    throw explainSystemError(error, path) ?? error;
  }
}

async function upload(
  context: Context,
  { directory, files, bytes }: { readonly directory: string; readonly files: LocalFile[]; readonly bytes: number },
  model: string,
): Promise<PublishedModel> {
  const { clock, output, flags, timeoutMs } = context;
  const client = context.client();
  const bar = new ProgressBar(output, () => clock.monotonicMs());
  const beganMs = clock.monotonicMs();
  let label = "";
  let bytesDone = 0;
  const count = (chunk: Uint8Array): Uint8Array => {
    bytesDone += chunk.length;
    const rate = bytesDone / Math.max(0.001, (clock.monotonicMs() - beganMs) / 1000);
    bar.update({ label, bytesDone, bytesTotal: bytes, rate, etaSeconds: (bytes - bytesDone) / rate });
    return chunk;
  };
  const send = ({ path, sizeBytes }: LocalFile, to: Path, stop: AbortSignal): Promise<unknown> =>
    transferWithDeadline({ clock, flags, timeoutMs, signal: stop }, to, (signal, pause) => {
      const body = async function* (): AsyncGenerator<Uint8Array> {
        try {
          for await (const chunk of createReadStream(path, { highWaterMark: 1024 * 1024 })) {
            yield await pause(Promise.resolve(count(chunk as Uint8Array)));
          }
        } catch (error) {
          throw explainSystemError(error, path) ?? error;
        }
      };
      // With the listed size, a file that a trainer is still writing fails the upload.
      return client.write(to, body(), { sizeBytes, signal });
    });
  try {
    return await publishModel(
      client,
      model,
      files.map((file) => ({ name: file.name, upload: (to, stop) => send(file, to, stop) })),
      {
        signal: context.signal,
        suggestedName: basename(directory),
        onClaimed: (path) => (label = `uploading ${path}`),
      },
    );
  } finally {
    bar.clear();
  }
}

/** Prints each new reason for the wait. `--timeout` limits the time in which no byte arrives on any worker. */
function wait(context: Context, published: PublishedModel): ReturnType<typeof waitForRollout> {
  const { model, path } = published;
  const client = context.client();
  const subject = { what: `rollout of ${path}`, remedy: `it continues; see \`headpond models versions ${model}\`` };
  let shown = "";
  return waitWithDeadline(context, subject, (signal, onProgress) =>
    waitForRollout(client, published, {
      clock: context.clock,
      signal,
      onWaiting: async (reason) => {
        if (reason !== shown) context.output.note(`waiting: ${reason}`);
        shown = reason;
        if (context.flags.timeout === undefined) return;
        const models = await client.models({ path, signal });
        onProgress(...models.flatMap(({ places }) => places.map(({ bytes }) => bytes)));
      },
    }),
  );
}
