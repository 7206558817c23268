/**
 * Example of a secured cluster: three masters and two workers with mutual TLS from a private CA, and a reader with
 * access to one model. The reader gets it through the SDK, the files gateway and the Hub mirror. Then forbidden
 * requests are tried at every port: without TLS, without credentials, and as the reader. Exits with 0 only if all are
 * refused.
 *
 * Usage: `node scripts/run.mjs examples/secure-cluster.ts`
 */

import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect, type HeadpondClient, isHeadpondError, type TlsOptions } from "../src/client/connect.ts";
import { type Issued, issue, makeAuthority } from "../src/io/tls/authority.ts";
import { type TestMasters, withMasters, writeModel } from "../src/testing/processes/cluster.ts";

const dayMs = 86_400_000;
const loopback = ["localhost", "127.0.0.1"];
const weights = randomBytes(20_000_000);
const [open, secret] = ["/models/acme/open/model.safetensors", "/models/acme/secret/model.safetensors"];

async function main(): Promise<void> {
  const directory = await mkdtemp(join(tmpdir(), "headpond-secure-"));
  try {
    const nowMs = Date.now();
    const authority = await makeAuthority("the cluster's authority", nowMs, 10);
    const issued = await issue(authority, { names: loopback, use: "master", nowMs, days: 5 });
    const files = { ca: authority.certificate, certificate: issued.certificate, key: issued.key };
    for (const [name, text] of Object.entries(files)) {
      const path = join(directory, `${name}.pem`);
      await writeFile(path, text, { mode: 0o600 });
      // The roles that are started here read it, and so does the command line.
      process.env[`HEADPOND_TLS_${name.toUpperCase()}`] = path;
    }
    const person = await issue(authority, { names: ["program"], use: "client", nowMs, days: 5 });
    const strangers = await makeAuthority("another authority", nowMs, 10);
    const foreign = await issue(strangers, { names: ["program"], use: "client", nowMs, days: 5 });
    const expired = await issue(authority, { names: ["program"], use: "client", nowMs: nowMs - 10 * dayMs, days: 5 });
    const by = (issued: Issued): TlsOptions => ({ ...issued, ca: authority.certificate });

    say("Three masters and two workers start, each with a certificate");
    const people = { person: by(person), foreign: by(foreign), expired: by(expired) };
    await withMasters(3, (cluster) => use(cluster, people), { workers: 2 });
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

type People = Readonly<Record<"person" | "foreign" | "expired", TlsOptions>>;

async function use(cluster: TestMasters, people: People): Promise<void> {
  const { masters, workers } = cluster;
  const ok = (...args: readonly string[]): Promise<string> => cluster.ok(...args);
  await writeModel(join(cluster.directory, "store"), {
    "acme/open/model.safetensors": weights,
    "acme/secret/model.safetensors": "secret",
  });
  await ok("mount", "/models", `file://${join(cluster.directory, "store")}`);
  await ok("load", "/models/acme/open", "--to", "all");
  const status = `https://${(await masters.leader()).http}`;
  await ok("access", "on");
  const { token } = await cluster.json<{ token: string }>("tokens", "add", "reader");
  await ok("access", "grant", "reader", "read", "/models/acme/open");
  say("  access is on; a reader has a token, and may read /models/acme/open");

  const { hf = "", files = "", data = "" } = workers[0]?.ready.endpoints ?? {};
  const worker = (workers[0]?.ready.endpoints["http"] ?? "").replace("http:", "https:");
  const runtime = {
    hf: hf.replace("http:", "https:"),
    files: files.replace("http:", "https:"),
    data: `https://${data}`,
  };
  const { ca } = people.person;
  const bearer = { authorization: `Bearer ${token}` };
  const reader = connect({ masters: masters.addresses, tls: { ca }, token });
  try {
    const file = await reader.open(open);
    const read: Readonly<Record<string, Uint8Array>> = {
      "by the SDK": await file.read({ position: 0, length: file.sizeBytes }),
      "as a file": (await ask(runtime.files + open, { ca, headers: bearer })).body,
      "from the Hub mirror": (
        await ask(`${runtime.hf}/acme/open/resolve/main/model.safetensors`, { ca, headers: bearer })
      ).body,
    };
    for (const [way, bytes] of Object.entries(read)) {
      if (!weights.equals(bytes)) throw new Error(`the reader did not get the model ${way}`);
      say(`  the reader has read the model ${way}`);
    }

    const mkdir = { method: "POST", body: '{"path":"/evil"}', headers: { "content-type": "application/json" } };
    const anonymous = { ca };
    const known = { ca, headers: bearer };
    const wrong = { ca, headers: { authorization: `Bearer ${token}x` } };
    const api = `${status}/api/v1/rpc/mkdir`;
    await refuse({
      "plain text to a master": () => bySdk({ masters: masters.addresses }),
      "a foreign certificate to a master": () => bySdk({ masters: masters.addresses, tls: people.foreign }),
      "an expired certificate to a master": () => bySdk({ masters: masters.addresses, tls: people.expired }),
      "plain text to a worker's data": () => byHttp(`http://${data}/v1/alive`),
      "no certificate to a worker's data": () => byTls(`${runtime.data}/v1/alive`, anonymous),
      "a foreign certificate to a worker's data": () => byTls(`${runtime.data}/v1/alive`, { ...people.foreign, ca }),
      "a certificate without a token to a master": () => bySdk({ masters: masters.addresses, tls: people.person }),
      "a wrong token to a master": () => bySdk({ masters: masters.addresses, tls: people.person, token: `${token}x` }),
      "no token for a file": () => byTls(runtime.files + open, anonymous),
      "a wrong token for a file": () => byTls(runtime.files + open, wrong),
      "no token for a model of the Hub mirror": () => byTls(`${runtime.hf}/api/models/acme/open`, anonymous),
      "no token for the status page": () => byTls(`${status}/api/v1/cluster`, anonymous),
      "no token for the status of a worker": () => byTls(`${worker}/v1/status`, anonymous),
      "no token for a change by the JSON API": () => byTls(api, { ...mkdir, ca }),
      "the reader opens another model": () => attempt(() => reader.open(secret)),
      "the reader asks for its file": () => byTls(runtime.files + secret, known),
      "the reader asks for it by a detour": () =>
        byTls(`${runtime.files}/models/acme/open/%2e%2e/secret/model.safetensors`, known),
      "the reader asks the Hub mirror for it": () =>
        byTls(`${runtime.hf}/acme/secret/resolve/main/model.safetensors`, known),
      "the reader writes a file": () => attempt(() => reader.write("/models/acme/open/new", Buffer.from("x"))),
      "the reader puts a file": () =>
        byTls(`${runtime.files}/models/acme/open/new`, { ...known, method: "PUT", body: "x" }),
      "the reader removes the model": () => attempt(() => reader.remove("/models/acme/open", { recursive: true })),
      "the reader makes workers load": () => attempt(() => reader.load("/models/acme/open")),
      "the reader mounts a directory of the masters": () =>
        attempt(() => reader.mount("/store", `file://${cluster.directory}`)),
      "the reader gives himself more": () => attempt(() => grantAll(reader)),
      "the reader takes a backup": () => attempt(() => first(reader.journalBackup({}))),
      "the reader makes a directory by the JSON API": () =>
        byTls(api, { ...mkdir, ca, headers: { ...mkdir.headers, ...bearer } }),
    });
    const names: string[] = [];
    for await (const { path } of reader.list("/", { recursive: true })) names.push(path);
    if (names.some((name) => name.includes("secret"))) throw new Error(`the reader has heard of ${names.join(", ")}`);

    await ok("tokens", "rm", token);
    await refuse({ "a token that was taken back": () => attempt(() => reader.stat(open)) });
  } finally {
    await reader.close();
  }
}

/** Why it was refused; undefined: it was let in. */
type Attempt = () => Promise<string | undefined>;

let refusedCount = 0;

/** Throws if any of it was let in. */
async function refuse(attempts: Readonly<Record<string, Attempt>>): Promise<void> {
  if (refusedCount === 0) say("What must be refused");
  let passedCount = 0;
  for (const [what, attempt] of Object.entries(attempts)) {
    const refusal = await attempt();
    if (refusal === undefined) passedCount++;
    else refusedCount++;
    say(`  ${refusal === undefined ? "LET IN " : "refused"}  ${what}${refusal === undefined ? "" : `: ${refusal}`}`);
  }
  if (passedCount > 0) throw new Error(`${passedCount} of ${Object.keys(attempts).length} were let in`);
}

async function attempt(act: () => Promise<unknown>): Promise<string | undefined> {
  try {
    await act();
    return undefined;
  } catch (error) {
    if (isHeadpondError(error, "unauthenticated", "denied")) return error.message;
    throw error;
  }
}

async function bySdk(options: Parameters<typeof connect>[0]): Promise<string | undefined> {
  const client = connect(options);
  try {
    return await attempt(() => client.stat("/models/acme/open"));
  } finally {
    await client.close();
  }
}

function grantAll(client: HeadpondClient): Promise<unknown> {
  return client.permissions.change({ grant: [{ to: "reader", right: "admin", path: "/" }] });
}

async function first(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items) return;
}

async function byHttp(url: string): Promise<string | undefined> {
  const response = await fetch(url);
  return refusalOf(response.status, await response.text());
}

type Asked = Partial<TlsOptions> & {
  readonly method?: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
};

async function byTls(url: string, asked: Asked): Promise<string | undefined> {
  const { status, body } = await ask(url, asked);
  return refusalOf(status, body.toString());
}

function ask(
  url: string,
  { ca, certificate, key, method, headers, body }: Asked,
): Promise<{ status: number; body: Buffer }> {
  const identity = key === undefined ? {} : { cert: certificate, key };
  return new Promise((resolve, reject) => {
    // A URL would take detours out of the path.
    const { origin, hostname, port } = new URL(url);
    const path = url.slice(origin.length);
    const sent = request({ hostname, port, path, ca, ...identity, method, headers, agent: false }, (response) => {
      response
        .toArray()
        .then((chunks) => resolve({ status: response.statusCode ?? 0, body: Buffer.concat(chunks) }), reject);
    });
    sent.on("error", reject);
    sent.end(body);
  });
}

function refusalOf(status: number, text: string): string | undefined {
  if (status < 400) return undefined;
  const { message, error } = JSON.parse(text) as { readonly message?: string; readonly error?: string };
  return message ?? error ?? String(status);
}

function say(text: string): void {
  process.stdout.write(`${text}\n`);
}

await main();
say(`${refusedCount} of ${refusedCount} refused`);
