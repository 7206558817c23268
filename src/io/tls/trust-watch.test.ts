import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext, test } from "node:test";
import { hasOpenSsl, Authority as OpenSslAuthority } from "../../testing/processes/certificates.ts";
import { HttpClient } from "../http/client.ts";
import { HttpServer } from "../http/server.ts";
import { IoThreads } from "../io-threads.ts";
import { silentLogger } from "../logger.ts";
import type { Connection, Network } from "../network.ts";
import { NodeClock } from "../node-clock.ts";
import { TcpNetwork } from "../tcp-network.ts";
import { type Issued, type IssueOptions, issue, makeAuthority, renew } from "./authority.ts";
import { holderOf } from "./certificates.ts";
import { mastersOnly } from "./masters-only.ts";
import { MutualTls } from "./mutual-tls.ts";
import type { Admission } from "./tls-listener.ts";

class ShiftedClock extends NodeClock {
  aheadMs = 0;

  override wallMs(): number {
    return super.wallMs() + this.aheadMs;
  }
}

const directory = mkdtempSync(join(tmpdir(), "headpond-trust-"));
after(() => rmSync(directory, { recursive: true }));
const clock = new NodeClock();
const anyPort = { host: "127.0.0.1", port: 0 };
const nowMs = clock.wallMs();
const dayMs = 86_400_000;
const checkEveryMs = 5;
const [first, second] = [await makeAuthority("first", nowMs, 100), await makeAuthority("second", nowMs, 100)];
const both = first.certificate + second.certificate;
let fileCount = 0;

function sign(by: Issued, days = 10, use: IssueOptions["use"] = "master"): Promise<Issued> {
  return issue(by, { names: ["node", "127.0.0.1"], use, nowMs, days });
}

function fileOf(content: string | Uint8Array): string {
  const path = join(directory, `${fileCount++}.pem`);
  writeFileSync(path, content);
  return path;
}

function node(issued: Issued, ca = both): { tls: MutualTls; ca: string; key: string; clock: ShiftedClock } {
  const options = { ca: fileOf(ca), key: fileOf(issued.key), clock: new ShiftedClock() };
  return { ...options, tls: new MutualTls({ ...options, certificate: issued.certificate, checkEveryMs }) };
}

async function echo(context: TestContext, network: Network): Promise<number> {
  const listener = await network.listen(anyPort, (connection) => {
    connection.onData = (chunk) => connection.write(Buffer.from(chunk));
    connection.onClose = () => connection.destroy();
  });
  context.after(() => listener.close());
  return listener.address.port;
}

/** `ping` rejects if the connection has ended. */
async function open(context: TestContext, network: Network, port: number) {
  const connection: Connection = await network.connect({ ...anyPort, port });
  context.after(() => connection.destroy());
  const closed = new Promise<Error | undefined>((resolve) => (connection.onClose = resolve));
  const ping = (): Promise<unknown> =>
    new Promise((resolve, reject) => {
      connection.onData = resolve;
      connection.write(Buffer.from("ping"));
      void closed.then((error) => reject(error ?? new Error("it was ended")));
    });
  await ping();
  return { closed, ping };
}

const networkOf = ({ tls }: { readonly tls: MutualTls }): Network => new TcpNetwork({ tls });

test("a server that removes a CA ends the connections that rest on it, and no others", async (context) => {
  const server = node(await sign(second));
  const port = await echo(context, networkOf(server));
  const old = await open(context, networkOf(node(await sign(first))), port);
  const current = await open(context, networkOf(node(await sign(second))), port);
  // An unusable key must not delay the removal.
  writeFileSync(server.key, "half");
  writeFileSync(server.ca, second.certificate);
  await old.closed;
  await current.ping();
});

test("a client that removes a CA ends its connections to servers of that CA", async (context) => {
  const client = node(await sign(second));
  const old = await open(context, networkOf(client), await echo(context, networkOf(node(await sign(first)))));
  const current = await open(context, networkOf(client), await echo(context, networkOf(node(await sign(second)))));
  writeFileSync(client.ca, second.certificate);
  await old.closed;
  await current.ping();
});

test("a connection ends when the peer's certificate expires", async (context) => {
  const server = node(await sign(first, 50));
  const port = await echo(context, networkOf(server));
  const short = await open(context, networkOf(node(await sign(first, 1))), port);
  const long = await open(context, networkOf(node(await sign(first, 50))), port);
  server.clock.aheadMs = 2 * dayMs;
  await short.closed;
  await long.ping();
});

for (const hasThreads of [false, true]) {
  const where = hasThreads ? "an I/O thread" : "the main thread";
  const changes: readonly [string, Admission, (nodes: Record<"server" | "client", ReturnType<typeof node>>) => void][] =
    [
      ["the server removes the client's CA", "nodes", ({ server }) => writeFileSync(server.ca, second.certificate)],
      ["the client removes the server's CA", "nodes", ({ client }) => writeFileSync(client.ca, first.certificate)],
      ["a gateway's own certificate expires", "anyone", ({ server }) => void (server.clock.aheadMs = 11 * dayMs)],
    ];
  for (const [what, admits, change] of changes) {
    test(`an endless HTTP response on ${where} ends when ${what}`, async (context) => {
      const [server, client] = [node(await sign(second)), node(await sign(first))];
      const threads = hasThreads ? await IoThreads.open({ countMax: 1, logger: silentLogger }) : undefined;
      const http = new HttpServer({
        clock,
        logger: silentLogger,
        tls: server.tls,
        threads,
        admits,
        handler: async (_request, response) => {
          response.head(200, {});
          for (;;) {
            await response.write(Buffer.from("more"));
            await clock.sleep(checkEveryMs);
          }
        },
      });
      const { port } = await http.listen(anyPort);
      const reader = new HttpClient({ clock, clusterTls: client.tls });
      context.after(async () => {
        await reader.close();
        await http.close(0);
        await threads?.close();
      });
      const response = await reader.request({ method: "GET", url: `http://127.0.0.1:${port}/` });
      change({ server, client });
      await assert.rejects(response.text(100_000_000), { code: "unavailable" });
    });
  }
}

test("an intermediate CA is a trust anchor without its root, and its siblings are not", {
  skip: !hasOpenSsl(),
}, async (context) => {
  const root = new OpenSslAuthority(directory, "root");
  const [cluster, sibling] = [root.signAuthority("cluster"), root.signAuthority("sibling")];
  const member = async (by: Issued, chain = ""): Promise<Network> => {
    const issued = await sign(by);
    return networkOf(node({ ...issued, certificate: issued.certificate + chain }, cluster.certificate));
  };
  const port = await echo(context, await member(cluster));
  const connection = await open(context, await member(cluster, cluster.certificate), port);
  await assert.rejects(open(context, await member(sibling, sibling.certificate), port), /another authority/);
  await clock.sleep(4 * checkEveryMs);
  await connection.ping();
});

test("PEM files may have a byte order mark, UTF-16 and any line ending", async (context) => {
  const issued = await sign(first);
  for (const encode of [
    (text: string) => Buffer.from(`\uFEFF${text.replaceAll("\n", "\r")}`),
    (text: string) => Buffer.from(`\uFEFF${text.replaceAll("\n", "\r\n")}`, "utf16le"),
  ]) {
    const [ca = "", certificate = "", key = ""] = [both, issued.certificate, issued.key].map(encode).map(fileOf);
    const network = networkOf({ tls: new MutualTls({ ca, certificate, key, clock }) });
    await open(context, network, await echo(context, network));
    assert.notEqual(readFileSync(key, "utf8"), issued.key);
  }
});

test("only masters use the journal port, at either end", async (context) => {
  const master = mastersOnly(networkOf(node(await sign(first))), { clock, logger: silentLogger });
  const port = await echo(context, master);
  await open(context, master, port);
  for (const use of ["worker", "client"] as const) {
    const refusal = new RegExp(`has a ${use} certificate .*only for masters`);
    await assert.rejects(open(context, networkOf(node(await sign(first, 10, use))), port), refusal);
  }
  const impostor = await echo(context, networkOf(node(await sign(first, 10, "worker"))));
  await assert.rejects(open(context, master, impostor), /has a worker certificate/);
});

test("a certificate is a problem shortly before it expires, and after", async () => {
  const { tls, clock: own } = node(await sign(first, 40));
  assert.deepEqual([tls.problem(), tls.expired()], [undefined, undefined]);
  own.aheadMs = 31 * dayMs;
  assert.match(tls.problem() ?? "", /certificate expires at .*certs issue/);
  assert.equal(tls.expired(), undefined);
  own.aheadMs = 41 * dayMs;
  assert.match(tls.expired() ?? "", /certificate expired at /);
});

test("renewal keeps the key, names, role and lifetime, and is refused to clients and other CAs", async () => {
  const parse = (pem: string): X509Certificate => new X509Certificate(pem);
  const before = parse((await sign(first, 10, "worker")).certificate);
  const authority = { certificate: second.certificate + first.certificate, key: first.key };
  const renewed = parse(await renew(before.raw, authority, nowMs + 7 * dayMs));
  assert.deepEqual(holderOf(renewed), { name: "node", isNode: true, limitedTo: "worker" });
  assert.equal(renewed.subject, "OU=headpond-worker\nCN=node");
  assert.equal(renewed.subjectAltName, before.subjectAltName);
  assert.ok(renewed.publicKey.equals(before.publicKey) && renewed.verify(parse(first.certificate).publicKey));
  assert.equal(renewed.validToDate.getTime() - before.validToDate.getTime(), 7 * dayMs);
  await assert.rejects(renew(before.raw, second, nowMs), { code: "denied", message: /is not from CN=second/ });
  await assert.rejects(renew(before.raw, first, nowMs + 11 * dayMs), { code: "denied", message: /expired/ });
  await assert.rejects(renew(parse((await sign(first, 10, "client")).certificate).raw, first, nowMs), {
    code: "denied",
  });
  await assert.rejects(renew(parse((await sign(first, 200)).certificate).raw, first, nowMs), /CA .* expires/);
});
