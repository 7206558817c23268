/**
 * An origin for distribution tests: a web server on its own host that serves random files with known SHA-256 and counts
 * its payload. It can change a file during a read, throttle requests, and limit the rate per connection as object
 * stores do. `ShapedOrigin` controls it over stdin, to keep other traffic off the measured network.
 *
 * Usage: `shaped-origin.ts PORT FILE_BYTES...`
 */

import { createHash, randomFillSync } from "node:crypto";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { ServerProcess } from "./role-process.ts";

export type OriginFile = { readonly name: string; readonly sizeBytes: number; readonly sha256: string };

export type OriginCount = {
  /** Bytes of file bodies that the kernel has accepted. */
  readonly payloadBytes: number;
  readonly requests: number;
  readonly refused: number;
  /** Most connections that bodies went out on at once. */
  readonly activeMax: number;
};

export type Throttle = {
  readonly status: 429 | 503;
  /** Requests for bodies that are answered in a second; those beyond are refused. */
  readonly perSecond: number;
  readonly retryAfterSeconds?: number;
};

/** The throughput per connection, and the time to first byte. */
export type ConnectionPace = { readonly bytesPerSecond: number; readonly firstByteMs: number };

type OriginCommand =
  | { readonly ask: "files" }
  | { readonly ask: "count" }
  | { readonly ask: "replace"; readonly name: string }
  | { readonly ask: "hide"; readonly name: string; readonly hidden: boolean }
  | { readonly ask: "throttle"; readonly throttle: Throttle | undefined }
  | { readonly ask: "pace"; readonly pace: ConnectionPace | undefined };

/** The other side: a handle on the process. */
export class ShapedOrigin {
  readonly #process: ServerProcess;
  readonly #waiting: ((line: string) => void)[] = [];
  readonly url: string;

  private constructor(process: ServerProcess, url: string) {
    this.#process = process;
    this.url = url;
    createInterface({ input: process.stdout }).on("line", (line) => this.#waiting.shift()?.(line));
  }

  static async start(options: {
    readonly address: string;
    readonly port?: number;
    readonly prefix: readonly string[];
    /** Size of each file. */
    readonly fileBytes: readonly number[];
  }): Promise<ShapedOrigin> {
    const { address, port = 80, prefix, fileBytes } = options;
    const script = fileURLToPath(import.meta.url);
    const words = [...prefix, process.execPath, script, port, ...fileBytes].map(String);
    const server = new ServerProcess("origin", words[0] as string, words.slice(1), process.env, {
      standardInput: true,
    });
    const origin = new ShapedOrigin(server, `http://${address}:${port}/`);
    await origin.files();
    return origin;
  }

  get pid(): number {
    return this.#process.pid;
  }

  files(): Promise<readonly OriginFile[]> {
    return this.#ask({ ask: "files" });
  }

  count(): Promise<OriginCount> {
    return this.#ask({ ask: "count" });
  }

  /** Other bytes of the same length under the same name, at once. */
  replace(name: string): Promise<OriginFile> {
    return this.#ask({ ask: "replace", name });
  }

  /** As if it were not there (yet). */
  hide(name: string, hidden: boolean): Promise<unknown> {
    return this.#ask({ ask: "hide", name, hidden });
  }

  throttle(throttle: Throttle | undefined): Promise<unknown> {
    return this.#ask({ ask: "throttle", throttle });
  }

  pace(pace: ConnectionPace | undefined): Promise<unknown> {
    return this.#ask({ ask: "pace", pace });
  }

  stop(): Promise<void> {
    return this.#process.stop("SIGKILL");
  }

  #ask<T>(command: OriginCommand): Promise<T> {
    return new Promise((done, fail) => {
      const gone = (): void => fail(new Error(`the origin ended:\n${this.#process.log}`));
      if (this.#process.hasExited) return gone();
      this.#process.child.once("exit", gone);
      this.#waiting.push((line) => {
        this.#process.child.off("exit", gone);
        done(JSON.parse(line) as T);
      });
      this.#process.child.stdin?.write(`${JSON.stringify(command)}\n`);
    });
  }
}

const chunkBytes = 128 * 1024;

type Served = { bytes: Buffer; etag: string; sha256: string };

class OriginServer {
  readonly #files = new Map<string, Served>();
  readonly #hidden = new Set<string>();
  #payloadBytes = 0;
  #requests = 0;
  #refused = 0;
  #active = 0;
  #activeMax = 0;
  #throttle: Throttle | undefined;
  #pace: ConnectionPace | undefined;
  #allowance = 0;
  #allowanceAtMs = 0;

  constructor(fileBytes: readonly number[]) {
    const padded = (count: number): string => String(count).padStart(5, "0");
    for (const [index, sizeBytes] of fileBytes.entries()) {
      this.#files.set(`model-${padded(index + 1)}-of-${padded(fileBytes.length)}.safetensors`, newFile(sizeBytes));
    }
  }

  answer(command: OriginCommand): unknown {
    switch (command.ask) {
      case "files":
        return [...this.#files.keys()].map((name) => this.#describe(name));
      case "count":
        return {
          payloadBytes: this.#payloadBytes,
          requests: this.#requests,
          refused: this.#refused,
          activeMax: this.#activeMax,
        } satisfies OriginCount;
      case "replace":
        this.#files.set(command.name, newFile(this.#served(command.name).bytes.length));
        return this.#describe(command.name);
      case "hide":
        if (command.hidden) this.#hidden.add(command.name);
        else this.#hidden.delete(command.name);
        return {};
      case "throttle":
        this.#throttle = command.throttle;
        this.#allowance = 0;
        this.#allowanceAtMs = performance.now();
        return {};
      case "pace":
        this.#pace = command.pace;
        return {};
      default:
        return command satisfies never;
    }
  }

  async serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const name = decodeURIComponent((request.url ?? "").slice(1));
    if (name === "") {
      const shown = [...this.#files.keys()].filter((file) => !this.#hidden.has(file));
      const links = shown.map((file) => `<a href="${file}">${file}</a>`);
      response.writeHead(200, { "content-type": "text/html" }).end(`<html><body>${links.join("\n")}</body></html>`);
      return;
    }
    const file = this.#files.get(name);
    if (file === undefined || this.#hidden.has(name)) {
      response.writeHead(404).end();
      return;
    }
    const { bytes, etag } = file;
    const condition = request.headers["if-match"];
    if (condition !== undefined && condition !== etag) {
      response.writeHead(412).end();
      return;
    }
    if (request.method === "GET" && this.#isTooMuch()) {
      this.#refused++;
      const { status, retryAfterSeconds } = this.#throttle as Throttle;
      response
        .writeHead(status, retryAfterSeconds === undefined ? {} : { "retry-after": String(retryAfterSeconds) })
        .end();
      return;
    }
    const match = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.range ?? "");
    const begin = match === null ? 0 : Number(match[1]);
    const end = match === null || match[2] === "" ? bytes.length : Math.min(bytes.length, Number(match[2]) + 1);
    response.writeHead(match === null ? 200 : 206, {
      "content-length": end - begin,
      etag,
      "accept-ranges": "bytes",
      ...(match === null ? {} : { "content-range": `bytes ${begin}-${end - 1}/${bytes.length}` }),
    });
    if (request.method === "HEAD") response.end();
    else await this.#send(bytes, begin, end, response);
  }

  async #send(bytes: Buffer, begin: number, end: number, response: ServerResponse): Promise<void> {
    this.#requests++;
    this.#active++;
    this.#activeMax = Math.max(this.#active, this.#activeMax);
    const pace = this.#pace;
    const fromMs = performance.now() + (pace?.firstByteMs ?? 0);
    try {
      for (let position = begin; position < end && !response.destroyed;) {
        const chunk = bytes.subarray(position, Math.min(position + chunkBytes, end));
        if (pace !== undefined) {
          const dueMs = fromMs + ((position - begin) / pace.bytesPerSecond) * 1000;
          await sleep(Math.max(0, dueMs - performance.now()));
        }
        const taken = await new Promise<boolean>((done) => {
          response.once("close", () => done(false));
          response.write(chunk, (error) => done(error === null || error === undefined));
        });
        response.removeAllListeners("close");
        if (!taken) return;
        this.#payloadBytes += chunk.length;
        position += chunk.length;
      }
      response.end();
    } finally {
      this.#active--;
    }
  }

  #isTooMuch(): boolean {
    if (this.#throttle === undefined) return false;
    const { perSecond } = this.#throttle;
    const nowMs = performance.now();
    this.#allowance = Math.min(
      Math.max(1, perSecond),
      this.#allowance + ((nowMs - this.#allowanceAtMs) / 1000) * perSecond,
    );
    this.#allowanceAtMs = nowMs;
    if (this.#allowance < 1) return true;
    this.#allowance--;
    return false;
  }

  #describe(name: string): OriginFile {
    const { bytes, sha256 } = this.#served(name);
    return { name, sizeBytes: bytes.length, sha256 };
  }

  #served(name: string): Served {
    const file = this.#files.get(name);
    if (file === undefined) throw new Error(`no file ${name}`);
    return file;
  }
}

function newFile(sizeBytes: number): Served {
  const bytes = Buffer.allocUnsafe(sizeBytes);
  for (let at = 0; at < sizeBytes; at += 1 << 28) randomFillSync(bytes, at, Math.min(1 << 28, sizeBytes - at));
  const sha256 = createHash("sha256").update(bytes).digest("hex");
  return { bytes, sha256, etag: `"${sha256.slice(0, 32)}"` };
}

function main(): void {
  const [port = 0, ...fileBytes] = process.argv.slice(2).map(Number);
  const origin = new OriginServer(fileBytes);
  const server = createServer((request, response) => {
    origin.serve(request, response).catch((error: unknown) => {
      process.stderr.write(`${String(error)}\n`);
      response.destroy();
    });
  });
  server.keepAliveTimeout = 60_000;
  server.listen(port, () => {
    createInterface({ input: process.stdin })
      .on("line", (line) =>
        process.stdout.write(`${JSON.stringify(origin.answer(JSON.parse(line) as OriginCommand))}\n`),
      )
      .on("close", () => process.exit());
  });
}

if (import.meta.main) main();
