/**
 * A Google Cloud Storage emulator for tests: fake-gcs-server (BSD-2), which requires no token. It repeats all
 * directories on each page of a listing, so a proxy in front of it paginates as Google does.
 */

import assert from "node:assert/strict";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { findGoProgram, type GoProgram, type GoSource } from "./go-program.ts";
import { startServerProgram } from "./server-program.ts";

export type GoogleServer = {
  readonly endpoint: string;
  readonly makeBucket: (name: string) => Promise<void>;
  readonly close: () => Promise<void>;
};

const fakeGcsServer: GoSource = {
  module: "github.com/fsouza/fake-gcs-server",
  version: "v1.56.1",
  standIns: {
    "cloud.google.com/go/storage": "./storage",
    "cloud.google.com/go/pubsub/v2": "./pubsub",
    "google.golang.org/api": "./api",
  },
};

type Page = { readonly items?: readonly { readonly name: string }[]; readonly prefixes?: readonly string[] };

export function findGoogleServer(): Promise<GoProgram> {
  return findGoProgram("fake-gcs-server", fakeGcsServer);
}

/** Its objects are in memory. */
export async function startGoogleServer(): Promise<GoogleServer | { readonly missing: string }> {
  const found = await findGoogleServer();
  if ("missing" in found) return found;
  const fake = await startServerProgram(found.binary, (port) => ({
    args: ["-backend", "memory", "-scheme", "http", "-host", "127.0.0.1", "-port", String(port), "-log-level", "error"],
  }));
  const server = http.createServer((request, response) => {
    const url = new URL(request.url ?? "", `http://127.0.0.1:${fake.port}`);
    if (request.method === "GET" && url.searchParams.has("maxResults")) {
      turnPage(url, response).catch(() => response.destroy());
      return;
    }
    const { method, headers } = request;
    const passed = http.request(
      { port: fake.port, host: "127.0.0.1", path: request.url, method, headers },
      (answer) => {
        response.writeHead(answer.statusCode ?? 500, answer.headers);
        answer.pipe(response);
      },
    );
    passed.once("error", () => response.destroy());
    response.once("close", () => passed.destroy());
    request.pipe(passed);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return {
    endpoint,
    makeBucket: async (name) => {
      const body = JSON.stringify({ name });
      const { status } = await fetch(`${endpoint}/storage/v1/b?project=test`, { method: "POST", body });
      assert.equal(status, 200);
    },
    close: async () => {
      server.closeAllConnections();
      server.close();
      await fake.close();
    },
  };
}

/** Objects and directories count alike, and the token is the name that comes next. */
async function turnPage(url: URL, response: http.ServerResponse): Promise<void> {
  const limit = Number(url.searchParams.get("maxResults"));
  const from = url.searchParams.get("pageToken") ?? "";
  url.searchParams.delete("maxResults");
  url.searchParams.delete("pageToken");
  const whole = await fetch(url);
  if (!whole.ok) {
    response.writeHead(whole.status).end(await whole.text());
    return;
  }
  const { items = [], prefixes = [] } = (await whole.json()) as Page;
  const names = [...items.map(({ name }) => name), ...prefixes].filter((name) => compareBytes(name, from) >= 0);
  names.sort(compareBytes);
  const shown = new Set(names.slice(0, limit));
  const page = {
    items: items.filter(({ name }) => shown.has(name)),
    prefixes: prefixes.filter((name) => shown.has(name)),
    nextPageToken: names[limit],
  };
  response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(page));
}

function compareBytes(a: string, b: string): number {
  return Buffer.compare(Buffer.from(a), Buffer.from(b));
}
