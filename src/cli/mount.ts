/** `mount`, `unmount`, `mounts`. */

import { createInterface } from "node:readline";
import { Writable } from "node:stream";
import { ownNetwork } from "../base/egress/prices.ts";
import { HeadpondError } from "../base/errors.ts";
import type { MountInfo } from "../base/file.ts";
import { parsePath } from "../base/path.ts";
import { action, type Commands, leaf } from "./core/command.ts";
import { parsePairs } from "./fs/change.ts";

const storesHelp = `Under stores:
  file:///directory                    a directory that all masters and workers see
  s3://bucket/prefix                   Amazon S3 and its like
  gs://bucket/prefix                   Google Cloud Storage
  az://container/prefix                Azure Blob Storage; also abfss://container@account...
  http://host/path/, https://...       a web server, read-only
  headpond://host:port,host:port/path  another Headpond cluster, by its masters
  workers://                           none: workers keep the files, --option copies=N of each (2)

What nobody needs in a store, such as checkpoints that are replaced every few minutes:
  headpond mount /runs workers:// --option copies=2
`;

/** What is typed is not shown. */
async function readSecrets(names: readonly string[]): Promise<Readonly<Record<string, string>>> {
  if (names.length === 0) return {};
  const silent = new Writable({ write: (_chunk, _encoding, done) => done() });
  const lines = createInterface({ input: process.stdin, output: silent, terminal: process.stdin.isTTY === true });
  const given = lines[Symbol.asyncIterator]();
  const secrets: Record<string, string> = {};
  try {
    for (const name of names) {
      if (process.stdin.isTTY) process.stderr.write(`${name}: `);
      const { done, value = "" } = await given.next();
      if (process.stdin.isTTY) process.stderr.write("\n");
      if (done === true || value === "") throw new HeadpondError("invalid", `standard input has no line for ${name}`);
      secrets[name] = value;
    }
    return secrets;
  } finally {
    lines.close();
  }
}

export function addMount({ program, signal }: Commands): void {
  leaf(
    program,
    "mount <path> <uri>",
    "show an under store at a path",
    "headpond mount /models s3://bucket/models --option region=eu-west-1",
  )
    .option("--option <key=value...>", "option of the under store")
    .option(
      "--secret <key...>",
      "secret option of the under store, read from standard input: one a line, in this order",
    )
    .option("--read-only", "refuse every change below the path")
    .addHelpText("after", storesHelp)
    .action(
      action(signal, async (context, flags, path: string, uri: string) => {
        const mount = await context.client().mount(parsePath(path), uri, {
          readOnly: flags["readOnly"] === true,
          options: {
            ...parsePairs((flags["option"] as readonly string[] | undefined) ?? []),
            ...(await readSecrets((flags["secret"] as readonly string[] | undefined) ?? [])),
          },
          signal,
        });
        context.output.result(mount, () => context.output.line(`${mount.path} shows ${mount.uri}`));
        return 0;
      }),
    );
  leaf(program, "unmount <path>", "take a mount away; its under store keeps everything", "headpond unmount /models")
    .option("--force", "also when files of workers:// are lost by it, or changes are under way")
    .action(
      action(signal, async (context, flags, path: string) => {
        await context.client().unmount(parsePath(path), { force: flags["force"] === true, signal });
        context.output.result({ unmounted: path }, () => context.output.line(`${path} is no mount any more`));
        return 0;
      }),
    );
  leaf(program, "mounts", "the mount table", "headpond mounts --json").action(
    action(signal, async (context) => {
      const mounts = await context.client().mounts({ signal });
      context.output.result(mounts, () =>
        context.output.table(mounts, [
          { title: "PATH", value: (row) => row.path },
          { title: "UNDER STORE", value: (row) => row.uri },
          // Only some stores have one.
          ...(mounts.some(({ root }) => root !== undefined)
            ? [{ title: "SHOWS", value: ({ root = "" }: MountInfo) => root }]
            : []),
          // Where all are on networks of one's own there is nothing to tell.
          ...(mounts.some(({ spot = ownNetwork }) => spot !== ownNetwork)
            ? [{ title: "PLACE", value: ({ spot = "" }: MountInfo) => spot }]
            : []),
          { title: "MODE", value: (row) => (row.readOnly ? "read-only" : "read-write") },
          {
            title: "OPTIONS",
            value: (row) =>
              Object.entries(row.options)
                .map((pair) => pair.join("="))
                .join(" "),
          },
        ]),
      );
      return 0;
    }),
  );
}
