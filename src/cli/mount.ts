/** `mount`, `unmount`, `mounts`. */

import { createInterface } from "node:readline";
import { Readable, Writable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { Option } from "commander";
import { defined } from "../base/defined.ts";
import { ownNetwork } from "../base/egress/prices.ts";
import { describeUnpricedMount } from "../base/egress/unpriced.ts";
import { HeadpondError } from "../base/errors.ts";
import type { MountInfo } from "../base/file.ts";
import { parsePath } from "../base/path.ts";
import { describeOption } from "../base/status/mount-options.ts";
import { decodeTextFile } from "../base/text-file.ts";
import { type Commands, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";
import { parsePairs } from "./fs/change.ts";

const storesHelp = `Under stores:
  file:///directory                    A directory that all masters and workers can access
  s3://bucket/prefix                   Amazon S3 and S3-compatible stores
  gs://bucket/prefix                   Google Cloud Storage
  az://container/prefix                Azure Blob Storage; also abfss://container@account...
  http://host/path/, https://...       A web server (read-only)
  hf://org/name[@revision]             A Hugging Face repository (read-only); hf:// alone mounts the whole Hub
  oci://registry/name[:tag|@digest]    A model or a model image in an OCI registry (read-only); log in with --option dockerConfig=file:PATH
  'oci://registry/name:*'              The same, with each tag as a version
  headpond://host:port,host:port/path  Another Headpond cluster, by its masters or one worker
  workers://                           No under store: workers store the files, with --option copies=N (default: 2)

Use workers:// for short-lived data, such as checkpoints that are replaced every few minutes:
  headpond mount /runs workers:// --option copies=2

With archive=PATH, its files are also copied to a directory of another mount, in the background (write-back):
  headpond mount /runs workers:// --option archive=/bucket/runs --option archiveBacklog=500GiB

By default, the read that completes a file waits for the store's digest. To serve no byte before it has matched:
  headpond mount /models s3://weights/prod --option verify=before-read
`;

/** Reads one secret per line from standard input, without echo. */
async function readSecrets(names: readonly string[]): Promise<Readonly<Record<string, string>>> {
  if (names.length === 0) return {};
  const { stdin } = process;
  const silent = new Writable({ write: (_chunk, _encoding, done) => done() });
  const input = stdin.isTTY ? stdin : Readable.from([decodeTextFile(await buffer(stdin), "standard input")]);
  const lines = createInterface({ input, output: silent, terminal: stdin.isTTY === true });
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

async function findMount(context: Context, path: string, uri: string): Promise<MountInfo | undefined> {
  const wanted = (await import("../under-store/open.ts")).normaliseUnderStoreUri(uri);
  const mounts = await context.client().mounts({ signal: context.signal });
  return mounts.find((each) => each.path === parsePath(path) && each.uri === wanted);
}

/** Names the options that differ, without their values. Empty if none is known to. */
function describeChanges(present: MountInfo, wanted: Pick<MountInfo, "options"> & { readOnly?: boolean }): string {
  const { secretOptions = [] } = present;
  const changes = Object.entries(wanted.options).flatMap(([name, after]) => {
    const isPresent = Object.hasOwn(present.options, name) || secretOptions.includes(name);
    if (after === "") return isPresent ? `${name} removed` : [];
    if (!isPresent) return `${name} added`;
    return secretOptions.includes(name) || present.options[name] === after ? [] : `${name} changed`;
  });
  // A mount of one Hub repository is read-only in any case.
  const isSameMode = present.readOnly === (wanted.readOnly ?? present.readOnly) || present.root !== undefined;
  return [...changes, ...(isSameMode ? [] : [wanted.readOnly ? "writes refused" : "writes allowed"])].join(", ");
}

export function addMount({ program, signal }: Commands): void {
  leaf(
    program,
    "mount",
    "Mount an under store at a path",
    "headpond mount /models s3://bucket/models --option region=eu-west-1",
    { details: "Its files appear below the path, and workers cache them when they are read or loaded." },
  )
    .argument("<path>", "Mount point; it is created if missing and must be empty")
    .argument("<uri>", "URI of the under store (see below)")
    .option("--option <key=value...>", "Option of the under store, e.g. region=eu-west-1")
    .option("--secret <key...>", "Secret options, read from standard input, one value per line in this order")
    .option("--read-only", "Reject all changes below the path")
    .addOption(new Option("--read-write", "Allow changes again, in a mount that exists").conflicts("readOnly"))
    .option("--if-absent", "Succeed without a change if this URI is already mounted at the path")
    .addOption(
      new Option(
        "--update",
        "If this store is already mounted at the path, change its tag or revision and the given options, and keep its cached files. An empty value removes an option",
      ).conflicts("ifAbsent"),
    )
    .addHelpText("after", storesHelp)
    .run(signal, async (context, flags, path: string, uri: string) => {
      const present = flags["ifAbsent"] || flags["update"] ? await findMount(context, path, uri) : undefined;
      const unchanged = (mount: MountInfo): void =>
        context.output.message(mount, `${mount.path} already shows ${mount.uri}`);
      if (present !== undefined && flags["update"] !== true) return unchanged(present);
      const wanted = {
        ...defined({ readOnly: flags["readWrite"] === true ? false : (flags["readOnly"] as true | undefined) }),
        options: {
          ...parsePairs((flags["option"] as readonly string[] | undefined) ?? []),
          ...(await readSecrets((flags["secret"] as readonly string[] | undefined) ?? [])),
        },
      };
      const changes = present && describeChanges(present, wanted);
      const hasHiddenOptions = present?.secretOptions?.some((name) => Object.hasOwn(wanted.options, name));
      // Without a request, so that an upgrade which changes nothing does not depend on the store.
      if (present !== undefined && changes === "" && !hasHiddenOptions) return unchanged(present);
      const mount = await context
        .client()
        .mount(parsePath(path), uri, { ...wanted, update: flags["update"] === true, signal });
      const summary = changes === undefined ? "" : `, with ${changes || "its secret options set again"}`;
      context.output.message(mount, `${mount.path} shows ${mount.uri}${summary}`);
      if (mount.warning !== undefined) context.output.note(`warning: ${mount.warning}`);
      const prices = await context
        .client()
        .prices.state({ signal })
        .catch(() => undefined);
      const unpriced = prices?.unpriced?.find((one) => one.mount === mount.path);
      if (unpriced !== undefined) context.output.note(`warning: ${describeUnpricedMount(unpriced)}`);
    });
  leaf(program, "unmount", "Remove a mount", "headpond unmount /models", { details: "The under store is not changed." })
    .argument("<path>", "Mount point")
    .option(
      "--force",
      "Unmount even if changes are in progress, or workers:// files, symbolic links or an alias's overwritten commit would be lost",
    )
    .run(signal, async (context, flags, path: string) => {
      await context.client().unmount(parsePath(path), { force: flags["force"] === true, signal });
      context.output.message({ unmounted: path }, `${path} is unmounted`);
    });
  leaf(program, "mounts", "List the mounts", "headpond mounts --json").run(signal, async (context) => {
    const mounts = await context.client().mounts({ signal });
    context.output.list(mounts, [
      { title: "PATH", value: (row) => row.path },
      { title: "UNDER STORE", value: (row) => row.uri },
      // Only some stores have one.
      ...(mounts.some(({ root }) => root !== undefined)
        ? [{ title: "SHOWS", value: ({ root = "" }: MountInfo) => root }]
        : []),
      // Omit the column if all stores are on private networks.
      ...(mounts.some(({ spot = ownNetwork }) => spot !== ownNetwork)
        ? [{ title: "PLACE", value: ({ spot = "" }: MountInfo) => spot }]
        : []),
      { title: "MODE", value: (row) => (row.readOnly ? "read-only" : "read-write") },
      {
        title: "OPTIONS",
        value: (row) => Object.entries(row.options).map(describeOption).join(" "),
      },
    ]);
  });
}
