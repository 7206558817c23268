/** Direct connections to servers outside the cluster. All names are resolved from a table, to loopback addresses. */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext, test } from "node:test";
import { AddressGuard } from "../address-guard.ts";
import { HttpClient } from "../http/client.ts";
import { silentLogger } from "../logger.ts";
import { NodeClock } from "../node-clock.ts";
import { boundAddress, listenOn, TcpNetwork } from "../tcp-network.ts";
import { issue, makeAuthority } from "../tls/authority.ts";
import { MutualTls } from "../tls/mutual-tls.ts";
import { readOutboundSettings } from "./settings.ts";

const clock = new NodeClock();
const directory = mkdtempSync(join(tmpdir(), "headpond-outbound-"));
after(() => rmSync(directory, { recursive: true }));

const addresses = ["127.0.1.1", "127.0.1.2", "127.0.1.3"];
const guard = new AddressGuard({
  resolve: (host, _options, callback) => {
    const found = host === "many.test" ? addresses : host.endsWith("one.test") ? addresses.slice(0, 1) : [];
    const error = found.length === 0 ? Object.assign(new Error("no such name"), { code: "ENOTFOUND" }) : null;
    callback(
      error,
      found.map((address) => ({ address, family: 4 })),
    );
  },
});

/** Each call uses a new connection. */
async function get(url: string, environment: Readonly<Record<string, string>> = {}): Promise<string> {
  const client = new HttpClient({ clock, guard, outbound: readOutboundSettings(environment) });
  try {
    return await (await client.request({ method: "GET", url })).text(100);
  } finally {
    await client.close();
  }
}

/** The server responds with its own address. */
async function listen(t: TestContext, server: http.Server, host = "127.0.1.1", port = 0): Promise<number> {
  server.on("request", (request, response) => response.end(request.socket.localAddress));
  await listenOn(server, { host, port });
  t.after(() => server.close());
  return boundAddress(server).port;
}

test("connections are spread over all addresses of a name, and skip one that is down", async (t) => {
  const [first, second, third] = [http.createServer(), http.createServer(), http.createServer()];
  const port = await listen(t, first);
  await listen(t, second, "127.0.1.2", port);
  await listen(t, third, "127.0.1.3", port);
  const reached = async (): Promise<string[]> => {
    const all = await Promise.all(addresses.map(() => get(`http://many.test:${port}`)));
    return [...new Set(all)].sort();
  };
  assert.deepEqual(await reached(), addresses);
  second.close();
  assert.deepEqual(await reached(), ["127.0.1.1", "127.0.1.3"]);
  first.close();
  third.close();
  await assert.rejects(get(`http://many.test:${port}`), /(ECONNREFUSED 127\.0\.1\.\d.*){3}check the port/);
});

test("an unknown name and a port without TLS are reported with their remedies", async (t) => {
  await assert.rejects(get("https://nowhere.test"), /cannot be resolved.*HTTPS_PROXY/);
  await assert.rejects(get(`https://one.test:${await listen(t, http.createServer())}`), /not use TLS.*write http:/);
});

test("a private CA is trusted through SSL_CERT_FILE or SSL_CERT_DIR, as the file is at the time", async (t) => {
  const nowMs = clock.wallMs();
  const authority = await makeAuthority("company", nowMs, 10);
  const { certificate: cert, key } = await issue(authority, { names: ["one.test"], use: "master", nowMs, days: 1 });
  const port = await listen(t, https.createServer({ cert, key }));
  const url = `https://one.test:${port}`;
  const SSL_CERT_FILE = join(directory, "ca.pem");
  await assert.rejects(get(url, { SSL_CERT_FILE }), /unknown CA.*option ca.*ca\.pem\) cannot be read.*ENOENT/);
  writeFileSync(SSL_CERT_FILE, authority.certificate);
  mkdirSync(join(directory, "subdirectory"));
  assert.equal(await get(url, { SSL_CERT_FILE }), "127.0.1.1");
  assert.equal(await get(url, { SSL_CERT_DIR: `${directory}/missing:${directory}` }), "127.0.1.1");
  await assert.rejects(get(`https://other.one.test:${port}`, { SSL_CERT_FILE }), /use a name that the certificate has/);
  writeFileSync(SSL_CERT_FILE, "removed");
  await assert.rejects(get(url, { SSL_CERT_FILE }), /unknown CA.*has no certificate/);
});

test("the ClientHello to a store or to home fits into one packet, and a server can ask for another group", async (t) => {
  const [nowMs, host] = [clock.wallMs(), "127.0.1.1"];
  const authority = await makeAuthority("company", nowMs, 10);
  const ca = authority.certificate;
  const { certificate: cert, key } = await issue(authority, { names: [host], use: "master", nowMs, days: 1 });
  const hasPostQuantum = !/^3\.[0-4]\./.test(process.versions.openssl);
  for (const ecdhCurve of ["auto", "P-256", ...(hasPostQuantum ? ["X25519MLKEM768"] : [])]) {
    const serverPort = await listen(t, https.createServer({ cert, key, ecdhCurve }));
    const sizes: number[] = [];
    const firewall = net.createServer((near) => {
      const far = net.connect(serverPort, host).on("error", () => near.destroy());
      near.once("data", (hello: Buffer) => sizes.push(hello.readUInt16BE(3))).on("error", () => far.destroy());
      near.pipe(far).pipe(near);
    });
    await listenOn(firewall, { host, port: 0 });
    t.after(() => firewall.close());
    const { port } = boundAddress(firewall);
    await get(`https://${host}:${port}`, { SSL_CERT_FILE: ca });
    const tls = MutualTls.trusting({ ca, clock, logger: silentLogger });
    (await new TcpNetwork({ tls }).connect({ host, port })).destroy();
    assert.ok(sizes.length === 2 && Math.max(...sizes) < 1200, `${sizes}`);
  }
});
