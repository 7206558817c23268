/** `fs ls|stat|tree|find|du|location`: read-only namespace commands. */

import { HeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { baseName, type Path, parsePath, relativePath, rootPath } from "../../base/path.ts";
import { formatBytes, parseSizeBytes } from "../../base/units.ts";
import { type Commands, compatibilityFlag, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import type { Column } from "../core/output.ts";
import { globPattern, namedPaths } from "../core/path-arguments.ts";

const treeDepthMax = 64;

const rowColumns: readonly Column<FileStatus>[] = [
  { title: "MODE", value: (row) => formatMode(row) },
  { title: "OWNER", value: (row) => row.owner || "-" },
  {
    title: "SIZE",
    value: (row) => (row.kind === "directory" || row.linkTarget !== undefined ? "-" : formatBytes(row.sizeBytes)),
    align: "right",
  },
  { title: "CACHED", value: (row) => cachedShare(row), align: "right" },
  { title: "MODIFIED", value: (row) => formatTime(row.modifiedMs) },
  {
    title: "NAME",
    value: (row) => (row.kind === "directory" ? `${baseName(row.path)}/` : baseName(row.path) + arrow(row)),
  },
];

export function addFsList({ fs, signal }: Commands): void {
  leaf(fs, "ls", "List files and directories", "headpond fs ls '/models/org/*/*.json' --json")
    .argument("[paths...]", "Paths or glob patterns (default: /)")
    .option("-R, --recursive", "List the whole tree")
    .option("-L, --dereference", "Follow symbolic links in the given paths")
    .option("--limit <n>", "Maximum number of rows")
    .addOption(compatibilityFlag("-l", "rows are long"))
    .addOption(compatibilityFlag("-a", "nothing is hidden"))
    .addOption(compatibilityFlag("-h", "sizes have units"))
    .run(signal, async (context, flags, words: readonly string[]) => {
      const { limit } = flags;
      const most = limit === undefined ? Number.POSITIVE_INFINITY : parseCount(String(limit), "--limit");
      const paths = words.length === 0 ? [rootPath] : await namedPaths(context.client(), words, signal);
      await listAll(context, paths, {
        recursive: flags["recursive"] === true,
        most,
        follows: flags["dereference"] === true,
      });
    });

  leaf(fs, "stat", "Show the metadata of a file or directory", "headpond fs stat /models/org/name/config.json")
    .argument("<path>", "File, directory or symbolic link")
    .option("-L, --dereference", "Follow symbolic links in the path")
    .run(signal, async (context, flags, word: string) => {
      const status = await statusOf(context, parsePath(word), flags["dereference"] === true);
      context.output.result(status, () => context.output.facts(describeStatus(status)));
    });

  leaf(fs, "tree", "Show a directory tree", "headpond fs tree /models")
    .argument("[path]", "Root of the tree (default: /)")
    .option("--depth <n>", "Number of levels to show", "3")
    .run(signal, async (context, flags, word: string | undefined) => {
      const depth = Math.min(treeDepthMax, parseCount(String(flags["depth"]), "--depth"));
      const path = parsePath(word ?? "/");
      context.output.message({ path }, path);
      const visit = async (directory: FileStatus["path"], level: number): Promise<void> => {
        const onUnindexed = level > 1 ? noteUnindexed(context) : undefined;
        for await (const row of context.client().list(directory, { signal, onUnindexed })) {
          context.output.item(row, () => {
            const size = row.kind === "directory" ? "/" : arrow(row) || `  ${formatBytes(row.sizeBytes)}`;
            context.output.line(`${"  ".repeat(level)}${baseName(row.path)}${size}`);
          });
          if (row.kind === "directory" && level < depth) await visit(row.path, level + 1);
        }
      };
      await visit(path, 1);
    });

  leaf(
    fs,
    "find",
    "Search a tree by name, size or type",
    "headpond fs find /models --name '*.safetensors' --min-size 1GiB",
  )
    .argument("<path>", "Directory to search")
    .option("--name <pattern>", "Glob pattern for the base name, e.g. '*.json'")
    .option("--min-size <size>", "Minimum size, e.g. 1GiB")
    .option("--type <kind>", "Type of entry: file (f), directory (d) or link (l)")
    .run(signal, async (context, flags, word: string) => {
      const pattern = flags["name"] === undefined ? undefined : globPattern(String(flags["name"]));
      const kind = kinds[String(flags["type"] ?? "any")];
      if (kind === undefined)
        throw new HeadpondError("invalid", `--type ${String(flags["type"])}: file, directory or link`);
      const least = flags["minSize"] === undefined ? 0 : parseSizeBytes(String(flags["minSize"]));
      for await (const row of context
        .client()
        .list(parsePath(word), { recursive: true, signal, onUnindexed: noteUnindexed(context) })) {
        if (pattern !== undefined && !pattern.test(baseName(row.path))) continue;
        if (row.sizeBytes < least || (kind !== "any" && typeOf(row) !== kind)) continue;
        context.output.item(row, () => context.output.line(row.path));
      }
    });

  leaf(fs, "du", "Show the file count, size and cached size of trees", "headpond fs du /models/org/name")
    .argument("[paths...]", "Paths or glob patterns (default: /)")
    .addOption(compatibilityFlag("-s", "it sums up"))
    .addOption(compatibilityFlag("-h", "sizes have units"))
    .run(signal, async (context, _flags, words: readonly string[]) => {
      const paths = words.length === 0 ? [rootPath] : await namedPaths(context.client(), words, signal);
      for (const path of paths) {
        const sum = await usage(context, path);
        context.output.item(sum, () =>
          context.output.line(
            `${formatBytes(sum.sizeBytes)} in ${sum.files} files, ${formatBytes(sum.cachedBytes)} cached  ${path}`,
          ),
        );
      }
    });

  leaf(fs, "location", "Show which workers cache a file", "headpond fs location /models/org/name/model.safetensors")
    .argument("<path>", "File to locate")
    .run(signal, async (context, _flags, word: string) => {
      const location = await context.client().location(parsePath(word), { signal });
      context.output.result(location, () =>
        context.output.table(location.holders, [
          { title: "WORKER", value: (row) => row.worker.id },
          { title: "PLACE", value: (row) => row.worker.place },
          { title: "BLOCKS", value: (row) => String(row.blocks), align: "right" },
          { title: "BYTES", value: (row) => formatBytes(row.bytes), align: "right" },
          { title: "WHOLE", value: (row) => (row.complete ? "yes" : "no") },
        ]),
      );
    });
}

type EntryType = FileStatus["kind"] | "link";

const kinds: Readonly<Record<string, "any" | EntryType>> = {
  any: "any",
  file: "file",
  f: "file",
  directory: "directory",
  d: "directory",
  link: "link",
  l: "link",
};

function typeOf({ kind, linkTarget }: FileStatus): EntryType {
  return linkTarget === undefined ? kind : "link";
}

/** What follows the name of a symbolic link. Control characters are escaped, because any writer can choose them. */
function arrow({ linkTarget }: FileStatus): string {
  if (linkTarget === undefined) return "";
  return ` -> ${/\p{Cc}/u.test(linkTarget) ? JSON.stringify(linkTarget) : linkTarget}`;
}

function statusOf(context: Context, path: Path, follows: boolean): Promise<FileStatus> {
  const { signal } = context;
  return follows ? context.client().followLinks(path, { signal }) : context.client().stat(path, { signal });
}

/** Lists like `ls`: files first, then each directory, with a heading if there are several paths. */
async function listAll(
  context: Context,
  paths: readonly Path[],
  { recursive, most, follows }: { readonly recursive: boolean; readonly most: number; readonly follows: boolean },
): Promise<void> {
  const { output, signal } = context;
  const client = context.client();
  let shown = 0;
  const collect = async (rows: AsyncIterable<FileStatus> | Iterable<FileStatus>): Promise<FileStatus[]> => {
    const collected: FileStatus[] = [];
    for await (const row of rows) {
      if (shown++ >= most) break;
      if (output.json) output.item(row, () => {});
      else collected.push(row);
    }
    return collected;
  };
  const files: FileStatus[] = [];
  const directories: Path[] = [];
  for (const path of paths) {
    const status = await statusOf(context, path, follows);
    if (status.kind === "directory") directories.push(status.path);
    else files.push(status);
  }
  const ownRows = await collect(files);
  if (ownRows.length > 0) output.table(ownRows, rowColumns);
  for (const path of directories) {
    const onUnindexed = recursive ? noteUnindexed(context) : undefined;
    const rows = await collect(client.list(path, { recursive, signal, onUnindexed }));
    if (output.json) continue;
    if (paths.length > 1) output.line(`${ownRows.length > 0 || path !== directories[0] ? "\n" : ""}${path}:`);
    const name = { title: "PATH", value: (row: FileStatus): string => relativePath(row.path, path) + arrow(row) };
    output.table(rows, recursive ? [...rowColumns.slice(0, -1), name] : rowColumns);
  }
}

async function usage(
  context: Context,
  path: Path,
): Promise<{ path: Path; files: number; directories: number; sizeBytes: number; cachedBytes: number }> {
  const { signal } = context;
  const sum = { path, files: 0, directories: 0, sizeBytes: 0, cachedBytes: 0 };
  const add = (row: FileStatus): void => {
    if (row.kind === "directory") sum.directories++;
    else sum.files++;
    sum.sizeBytes += row.sizeBytes;
    sum.cachedBytes += row.cachedBytes;
  };
  const status = await context.client().stat(path, { signal });
  add(status);
  if (status.kind === "directory") {
    for await (const row of context
      .client()
      .list(path, { recursive: true, signal, onUnindexed: noteUnindexed(context) }))
      add(row);
  }
  return sum;
}

function noteUnindexed({ output }: Context): (path: string) => void {
  return (path) => output.note(`left out ${path}, whose layers have not been read: list it by name to read them`);
}

function describeStatus(status: FileStatus): readonly (readonly [string, string])[] {
  const facts: (readonly [string, string])[] = [
    ["path", status.path],
    ["kind", typeOf(status) + arrow(status)],
    ["inode", String(status.inodeId)],
    ["version", String(status.version)],
    ["mode", `${formatMode(status)} ${status.owner || "-"}:${status.group || "-"}`],
    ["modified", formatTime(status.modifiedMs)],
  ];
  if (typeOf(status) === "file") {
    facts.push(
      ["size", `${formatBytes(status.sizeBytes)} (${status.sizeBytes} bytes)`],
      ["cached", cachedShare(status)],
    );
    if (!status.complete) facts.push(["state", "being written"]);
  } else if (status.kind === "directory") facts.push(["children", String(status.childCount ?? 0)]);
  if (status.mount !== undefined) facts.push(["mount", status.mount]);
  if (status.etag !== undefined) facts.push(["etag", status.etag]);
  if (status.pinned) facts.push(["pinned", "yes"]);
  if (status.ttl !== undefined) facts.push(["ttl", `${status.ttl.action} at ${formatTime(status.ttl.expiresMs)}`]);
  if (status.replicas !== undefined) facts.push(["replicas", `${status.replicas.min} to ${status.replicas.max}`]);
  for (const [name, value] of Object.entries(status.attributes)) facts.push([`@${name}`, value]);
  return facts;
}

function cachedShare(row: FileStatus): string {
  if (typeOf(row) !== "file") return "-";
  return row.sizeBytes === 0 ? "100 %" : `${Math.floor((row.cachedBytes / row.sizeBytes) * 100)} %`;
}

function formatMode(status: FileStatus): string {
  const { mode } = status;
  const letters = ["r", "w", "x"];
  const bits = Array.from({ length: 9 }, (_, i) => ((mode >> (8 - i)) & 1 ? (letters[i % 3] as string) : "-"));
  return { file: "-", directory: "d", link: "l" }[typeOf(status)] + bits.join("");
}

/** 0 stands for an unknown time, such as that of a directory in a store's listing. */
export function formatTime(timeMs: number): string {
  if (timeMs === 0) return "-";
  return new Date(timeMs).toISOString().replace("T", " ").slice(0, 19);
}

export function parseCount(text: string, flag: string): number {
  if (!/^[0-9]{1,9}$/.test(text)) throw new HeadpondError("invalid", `${flag} ${text}: write a whole number`);
  return Number(text);
}
