/** Every way to read a file, as a user's program would. Each returns the bytes or `absent`, and rejects on a failure. */

import { execFile } from "node:child_process";
import { readFile, stat } from "node:fs/promises";
import http from "node:http";
import { join, relative } from "node:path";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { exportProblemOf } from "../../base/models/export-problems.ts";
import { MiB } from "../../base/units.ts";
import { headpondBin } from "../processes/role-process.ts";
import { signHead } from "../signed-s3-requests.ts";
import type { CheckedFile } from "./catalog.ts";
import type { ByteRange } from "./contents.ts";
import type { Read } from "./oracle.ts";
import type { Stage, StageWorker } from "./stage.ts";

export type ReadRequest = {
  readonly stage: Stage;
  readonly worker: StageWorker;
  readonly file: CheckedFile;
  readonly range: ByteRange | undefined;
  readonly signal: AbortSignal;
  /** Called before a lease is requested. */
  readonly onLease: () => void;
};

export type Surface = {
  readonly name: string;
  readonly read: (request: ReadRequest) => Promise<Buffer | "absent">;
  /** Whether it reads a part of the file. */
  readonly isRanged?: true;
  /** Default: `served`. */
  readonly access?: Read["access"];
  /** Whether each read starts a Headpond process, which costs as much as a hundred other reads. */
  readonly isCommand?: true;

  /** Default: all files. */
  readonly serves?: (file: CheckedFile) => boolean;
};

const partBytes = 3 * MiB;
const leaseMs = 8000;
/** About a second. The model may have been evicted or replaced meanwhile. */
const exportPollsMax = 10;
const run = promisify(execFile);
let downloads = 0;

const isInRepository = ({ path }: CheckedFile): boolean => path.startsWith("/models/");
const isInModel = ({ model }: CheckedFile): boolean => model !== undefined;

export const surfaces: readonly Surface[] = [
  ...(["files", "s3", "hf"] as const).flatMap((gateway): Surface[] => {
    const serves = gateway === "hf" ? { serves: isInRepository } : {};
    const read = async (request: ReadRequest) => (await get(gateway, request))?.bytes ?? "absent";
    return [
      { name: `${gateway} gateway`, read, ...serves },
      { name: `${gateway} gateway range`, read, isRanged: true, ...serves },
      { name: `${gateway} gateway in parts`, read: (request) => getInParts(gateway, request), ...serves },
    ];
  }),
  { name: "SDK", read: readWithSdk },
  { name: "SDK range", read: readWithSdk, isRanged: true },
  { name: "fs cat", read: readWithCommand, isCommand: true },
  { name: "FUSE", read: readMounted, access: "mounted" },
  { name: "FUSE range", read: readMounted, access: "mounted", isRanged: true },
  { name: "lease", read: readLeased, access: "direct", serves: isInModel },
  { name: "load --path", read: readLoadedPath, access: "direct", serves: isInModel, isCommand: true },
];

type Gateway = "files" | "s3" | "hf";
type Part = { readonly bytes: Buffer; readonly etag: string; readonly sizeBytes: number };

/** Undefined: the gateway says that there is no such file. */
async function get(
  gateway: Gateway,
  { worker, file, range, signal }: ReadRequest,
  agent = http.globalAgent,
): Promise<Part | undefined> {
  const endpoint = worker.role().ready.endpoints[gateway] ?? "";
  const target = gateway === "hf" ? file.path.replace(/^\/models(\/[^/]+\/[^/]+)/, "$1/resolve/main") : file.path;
  const plain = range === undefined ? {} : { range: `bytes=${range.start}-${range.end - 1}` };
  const headers = gateway === "s3" ? signHead("GET", endpoint, target, { headers: plain }).headers : plain;
  const send = async (url: URL): Promise<Part | undefined> => {
    const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
      http.get(url, { headers, agent, signal }, resolve).on("error", reject);
    });
    const bytes = Buffer.concat(await response.toArray());
    const { statusCode, headers: head } = response;
    if (head.location !== undefined) return send(new URL(head.location, url));
    // The Hub gateway may redirect to a commit that is gone by the time of the second request.
    if (statusCode === 404 && head["x-error-code"] !== "RevisionNotFound") return undefined;
    if (statusCode !== 200 && statusCode !== 206) throw new Error(`${statusCode} ${bytes.toString()}`);
    // A server may ignore a range, as the Hub gateway does after a damaged download.
    const asked = statusCode === 200 ? bytes.subarray(range?.start, range?.end) : bytes;
    return {
      bytes: asked,
      etag: head.etag ?? "",
      sizeBytes: Number(head["content-range"]?.split("/")[1] ?? bytes.length),
    };
  };
  return send(new URL(target, endpoint));
}

/** Downloads a whole file in ranges, as boto3 does, and gives up if the ETag changes. */
async function getInParts(gateway: Gateway, request: ReadRequest): Promise<Buffer | "absent"> {
  // A worker tells such downloads apart by their hosts, so each has a loopback address of its own.
  const host = ++downloads % 60_000;
  const agent = new http.Agent({ localAddress: `127.1.${Math.floor(host / 250)}.${1 + (host % 250)}` });
  const getPart = (start: number) => get(gateway, { ...request, range: { start, end: start + partBytes } }, agent);
  const first = await getPart(0);
  if (first === undefined) return "absent";
  const parts = [first.bytes];
  for (let start = partBytes; start < first.sizeBytes; start += partBytes) {
    const part = await getPart(start);
    if (part?.etag !== first.etag) throw new Error("the file changed between two parts");
    parts.push(part.bytes);
  }
  return Buffer.concat(parts);
}

async function readWithSdk({ worker, file, range, signal }: ReadRequest): Promise<Buffer | "absent"> {
  await using opened = await worker.client.open(file.path, { signal }).catch((error: unknown) => {
    if (!isHeadpondError(error, "not-found")) throw error;
    return undefined;
  });
  if (opened === undefined) return "absent";
  if (range === undefined) return buffer(opened.stream({ signal }));
  return Buffer.from(await opened.read({ position: range.start, length: range.end - range.start, signal }));
}

async function output(words: readonly string[], { stage, signal }: ReadRequest): Promise<Buffer> {
  const [program = "", ...args] = words;
  const { masterAddress, directory } = stage.cluster;
  const env = { ...process.env, LC_ALL: "C", HEADPOND_MASTERS: masterAddress, XDG_CONFIG_HOME: directory };
  const options = { env, signal, killSignal: "SIGKILL", encoding: "buffer", maxBuffer: 256 * MiB } as const;
  return (await run(program, args, options)).stdout;
}

function readWithCommand(request: ReadRequest): Promise<Buffer | "absent"> {
  return output([process.execPath, headpondBin, "fs", "cat", request.file.path], request).catch((error: unknown) => {
    if ((error as { code?: unknown }).code !== 3) throw error;
    return "absent";
  });
}

function readMounted(request: ReadRequest): Promise<Buffer | "absent"> {
  const { stage, file, range } = request;
  const { prefix = [], directory = "" } = stage.fuse ?? {};
  const part = range === undefined ? [] : [`skip=${range.start}`, `count=${range.end - range.start}`];
  const words = [...prefix, "dd", `if=${directory}${file.path}`, "bs=1M", "iflag=skip_bytes,count_bytes,fullblock"];
  return output([...words, ...part], request).catch((error: unknown) => {
    if (!/failed to open .*No such file/.test(String(error))) throw error;
    return "absent";
  });
}

async function readLeased({ worker, file, signal, onLease }: ReadRequest): Promise<Buffer | "absent"> {
  const { client } = worker;
  const path = file.model ?? "";
  const { state, failed } = await (await client.load(path, { to: `worker=${worker.id}`, signal })).done({ signal });
  if (state !== "succeeded") throw new Error(`the load ended as ${state}: ${JSON.stringify(failed)}`);
  let directory: string | undefined;
  for (let poll = 0; directory === undefined; poll++) {
    if (poll === exportPollsMax) throw new Error("the model was loaded, but is not exported");
    await sleep(poll * 20);
    // Without a waiting start, the directory would appear only after the sync.
    if (poll === 1) {
      await client.leases.awaitExport({ worker: worker.id as WorkerId, path, tag: "" }, { signal }).catch((error) => {
        if (exportProblemOf(error)?.code !== "verifying") throw error;
      });
    }
    const [model] = await client.models({ path, signal });
    directory = model?.places.find((place) => place.worker === worker.id)?.directory;
  }
  const leasedMs = performance.now();
  onLease();
  const wanted = { worker: worker.id as WorkerId, path, directory, holder: "checker", signal };
  const lease = await client.leases.acquire({ ...wanted, kind: "timed", durationMs: leaseMs });
  try {
    return await readExported(worker, directory, file, leasedMs);
  } finally {
    await lease.release({ signal }).catch(() => {});
  }
}

async function readLoadedPath(request: ReadRequest): Promise<Buffer | "absent"> {
  const { worker, file } = request;
  const leasedMs = performance.now();
  const words = ["load", file.model ?? "", "--path", "--to", `worker=${worker.id}`, "--lease", `${leaseMs}ms`];
  const directory = (await output([process.execPath, headpondBin, ...words], request)).toString().trim();
  return readExported(worker, directory, file, leasedMs);
}

/**
 * A missing or truncated file counts as an answer only while the lease, taken after `leasedMs`, is certain to last, and
 * only if the worker does not report its holder. Otherwise the read has failed, as that of an engine would.
 */
async function readExported(
  worker: StageWorker,
  directory: string,
  file: CheckedFile,
  leasedMs: number,
): Promise<Buffer | "absent"> {
  const path = join(directory, relative(file.model ?? "", file.path));
  const read = await readFile(path).catch((error: unknown) => {
    if ((error as { code?: unknown }).code !== "ENOENT") throw error;
    return "absent" as const;
  });
  if (read !== "absent" && read.length >= file.bytesMin && (await stat(path)).size === read.length) return read;
  const status = await (await fetch(`${worker.role().ready.endpoints["http"]}/v1/status`)).text();
  if (status.includes(`${file.model}: `) && status.includes("has lost its files"))
    throw new Error(`${path} was discarded`);
  if (performance.now() > leasedMs + leaseMs) throw new Error(`the lease on ${path} may have ended`);
  return read;
}
