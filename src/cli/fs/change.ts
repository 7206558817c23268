/** `fs mkdir|touch|rm|mv|pin|unpin|ttl|replicas|chmod|chown|attr|sync`: commands that change the namespace. */

import { HeadpondError, ignoring } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { formatCount, parseDurationMs } from "../../base/units.ts";
import { type Commands, compatibilityFlag, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelHelp } from "../core/help.ts";
import { wholeModelPath } from "../core/hub-path.ts";
import { namedPaths } from "../core/path-arguments.ts";
import { waitWithDeadline } from "../core/wait-deadline.ts";
import { addFsLink } from "./links.ts";
import { parseCount } from "./list.ts";
import { addFsPersist } from "./persist.ts";

export function addFsChange(commands: Commands): void {
  addNames(commands);
  addFsLink(commands);
  addAttributes(commands);
  addCacheSettings(commands);
  addSync(commands);
  addFsPersist(commands);
}

function addNames({ fs, signal }: Commands): void {
  leaf(fs, "mkdir", "Create directories", "headpond fs mkdir -p /runs/2026/11")
    .argument("<paths...>", "Directories to create")
    .option("-p, --parents", "Create missing parents, and succeed if the directory exists")
    .run(signal, async (context, flags, words: readonly string[]) => {
      for (const word of words) {
        const ref = await context.client().mkdir(parsePath(word), { recursive: flags["parents"] === true, signal });
        done(context, ref, `made ${word}`);
      }
    });
  leaf(fs, "touch", "Create an empty file", "headpond fs touch /locks/job-7 --exclusive --attr owner=node-3")
    .argument("<path>", "File to create")
    .option("--exclusive", "Fail if the file exists")
    .option("--attr <key=value...>", "Attributes of the new file")
    .run(signal, async (context, flags, word: string) => {
      const ref = await context.client().create(parsePath(word), {
        exclusive: flags["exclusive"] === true,
        attributes: parsePairs((flags["attr"] as readonly string[] | undefined) ?? []),
        signal,
      });
      return done(context, ref, `made ${word}`);
    });
  leaf(fs, "rm", "Remove files or directories", "headpond fs rm -r /runs/old", {
    details: "Below a mount, this also deletes them from the under store.",
  })
    .argument("<paths...>", "Paths or glob patterns")
    .option("-r, --recursive", "Remove directories with their contents")
    .option("-f, --force", "Ignore paths that do not exist")
    .addOption(compatibilityFlag("-R", "as -r"))
    .run(signal, async (context, flags, words: readonly string[]) => {
      const recursive = flags["recursive"] === true || flags["R"] === true;
      const optional = flags["force"] === true ? ignoring("not-found") : undefined;
      for (const word of words) {
        for (const path of (await namedPaths(context.client(), [word], signal).catch(optional)) ?? []) {
          const removing = context.client().remove(path, { recursive, signal });
          if (await removing.then(() => true, optional)) done(context, { removed: path }, `removed ${path}`);
        }
      }
    });
  leaf(fs, "mv", "Move or rename a file or directory", "headpond fs mv --no-replace /runs/a /runs/b")
    .argument("<from>", "Current path")
    .argument("<to>", "New path, in the same mount")
    .option("--no-replace", "Fail if the target exists")
    .run(signal, async (context, flags, from: string, to: string) => {
      const replace = flags["replace"] !== false;
      const ref = await context.client().rename(parsePath(from), parsePath(to), { replace, signal });
      return done(context, ref, `renamed ${from} to ${to}`);
    });
}

function addAttributes({ fs, signal }: Commands): void {
  leaf(fs, "chmod", "Change permission bits", "headpond fs chmod 640 /runs/a")
    .argument("<mode>", "Octal mode, e.g. 644")
    .argument("<path>", "File or directory")
    .run(signal, async (context, _flags, mode: string, word: string) => {
      if (!/^[0-7]{3,4}$/.test(mode)) throw new HeadpondError("invalid", `mode ${mode}: write it in octal, e.g. 644`);
      const ref = await context.client().setAttributes(parsePath(word), { mode: Number.parseInt(mode, 8) }, { signal });
      return done(context, ref, `changed ${word}`);
    });
  leaf(fs, "chown", "Change the owner or group", "headpond fs chown alice:ml /runs/a")
    .argument("<owner>", "OWNER, OWNER:GROUP or :GROUP")
    .argument("<path>", "File or directory")
    .run(signal, async (context, _flags, names: string, word: string) => {
      const [owner, group] = names.split(":");
      const change = { ...(owner ? { owner } : {}), ...(group ? { group } : {}) };
      const ref = await context.client().setAttributes(parsePath(word), change, { signal });
      return done(context, ref, `changed ${word}`);
    });
  const attr = fs.command("attr").description("Manage the user attributes of a file or directory");
  leaf(attr, "set", "Set attributes", "headpond fs attr set /runs/a state=done --if-version 3")
    .argument("<path>", "File or directory")
    .argument("<pairs...>", "Attributes as key=value")
    .option("--if-version <n>", "Fail unless the path has this version (see `fs stat`)")
    .run(signal, async (context, flags, word: string, pairs: readonly string[]) => {
      const wanted = flags["ifVersion"];
      const ref = await context
        .client()
        .setAttributes(
          parsePath(word),
          { set: parsePairs(pairs) },
          { ...(wanted === undefined ? {} : { ifVersion: parseCount(String(wanted), "--if-version") }), signal },
        );
      return done(context, ref, `set ${pairs.join(" ")} of ${word}`);
    });
  leaf(attr, "get", "Print attributes", "headpond fs attr get /runs/a state")
    .argument("<path>", "File or directory")
    .argument("[name]", "Attribute to print (default: all)")
    .run(signal, async (context, _flags, word: string, name: string | undefined) => {
      const { attributes } = await context.client().stat(parsePath(word), { signal });
      if (name === undefined) {
        context.output.result(attributes, () => {
          for (const [key, value] of Object.entries(attributes)) context.output.line(`${key}=${value}`);
        });
        return 0;
      }
      const value = attributes[name];
      if (value === undefined) throw new HeadpondError("not-found", `${word} has no attribute ${name}`);
      context.output.message({ [name]: value }, value);
      return 0;
    });
  leaf(attr, "rm", "Remove attributes", "headpond fs attr rm /runs/a state")
    .argument("<path>", "File or directory")
    .argument("<names...>", "Attributes to remove")
    .run(signal, async (context, _flags, word: string, names: readonly string[]) => {
      const ref = await context.client().setAttributes(parsePath(word), { remove: names }, { signal });
      return done(context, ref, `removed ${names.join(" ")} of ${word}`);
    });
}

function addCacheSettings({ fs, signal }: Commands): void {
  for (const [verb, pinned] of [["pin", true] as const, ["unpin", false] as const]) {
    const summary = pinned
      ? "Protect a file or tree from eviction"
      : "Remove your team's pin, or as an administrator every team's";
    leaf(fs, verb, summary, `headpond fs ${verb} /models/org/name`)
      .argument("<path>", modelHelp)
      .run(signal, async (context, _flags, word: string) => {
        const path = await wholeModelPath(context, word, { command: "a pin", use: pinned ? "load" : "cached" });
        const ref = await context.client().pin(path, pinned, { signal });
        if (ref.isPinnedByOthers === true)
          context.output.note(`your team has no pin on ${word} now, but others still pin it`);
        return done(context, ref, `${verb}ned ${word}`);
      });
  }
  leaf(fs, "ttl", "Free or delete a file or tree after a time", "headpond fs ttl /runs/a 7d --action delete")
    .argument("<path>", "File or directory")
    .argument("<duration>", "Time to live, e.g. 7d; none removes the TTL")
    .option("--action <action>", "Action on expiry: free (evict the cached data) or delete", "free")
    .run(signal, async (context, flags, word: string, duration: string) => {
      const ttlAction = flags["action"];
      if (ttlAction !== "free" && ttlAction !== "delete") {
        throw new HeadpondError("invalid", `--action ${String(ttlAction)}: use free or delete`);
      }
      const ttlMs = duration === "none" ? undefined : parseDurationMs(duration);
      const ref = await context.client().ttl(parsePath(word), ttlMs, { action: ttlAction, signal });
      return done(context, ref, ttlMs === undefined ? `${word} has no TTL` : `${ttlAction} ${word} in ${duration}`);
    });
  leaf(fs, "replicas", "Set how many workers cache a file or tree", "headpond fs replicas /models/org/name 2 4", {
    details: "The masters add replicas up to the minimum and free those above the maximum.",
  })
    .argument("<path>", modelHelp)
    .argument("<min>", "Minimum number of replicas")
    .argument("<max>", "Maximum number of replicas")
    .run(signal, async (context, _flags, word: string, min: string, max: string) => {
      const range = { min: parseCount(min, "min"), max: parseCount(max, "max") };
      const path = await wholeModelPath(context, word, { command: "replicas", use: "load" });
      const ref = await context.client().replicas(path, range, { signal });
      return done(context, ref, `${word}: ${min} to ${max} replicas`);
    });
}

function addSync({ fs, signal }: Commands): void {
  leaf(fs, "sync", "Update the namespace from the under store", "headpond fs sync -R /models")
    .argument("<path>", "File or directory below a mount")
    .option("-R, --recursive", "Sync the whole tree")
    .run(signal, async (context, flags, word: string) => {
      const subject = { what: `sync of ${word}`, remedy: "check that its under store responds" };
      await waitWithDeadline(context, subject, async (stop, onProgress) => {
        for await (const progress of context
          .client()
          .sync(parsePath(word), { recursive: flags["recursive"] === true, signal: stop })) {
          const { added, changed, removed, files, directories, skipped } = progress;
          onProgress(added, changed, removed, files, directories, skipped);
          const leftOut =
            skipped === 0 ? "" : `; ${skipped} objects are left out, by their names or as links out of the mount`;
          if (progress.done || context.output.json) {
            context.output.item(progress, () =>
              context.output.line(
                `${formatCount(files, "file")} and ${formatCount(directories, "directory", "directories")}: ${added} added, ${changed} changed, ${removed} removed${leftOut}`,
              ),
            );
          } else if (context.output.interactive) context.output.transient(`\r${files} files seen`);
        }
      });
    });
}

function done(context: Context, document: unknown, text: string): number {
  context.output.result(document, () => {
    if (context.flags.verbose === true) context.output.line(text);
  });
  return 0;
}

/** `form` is the example shown in the error for a malformed pair. */
export function parsePairs(pairs: readonly string[], form = "key=value"): Record<string, string> {
  const result: Record<string, string> = {};
  for (const pair of pairs) {
    const equals = pair.indexOf("=");
    if (equals < 1) throw new HeadpondError("invalid", `${JSON.stringify(pair)}: write ${form}`);
    result[pair.slice(0, equals)] = pair.slice(equals + 1);
  }
  return result;
}
