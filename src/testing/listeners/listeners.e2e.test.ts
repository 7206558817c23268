/**
 * Tries every route of every listener with every kind of caller, against real processes. Methods and routes come from
 * the schemas, the OpenAPI document and the sources, so a new one is tried too, and must refuse unless it is listed here.
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { globSync, readFileSync, readlinkSync } from "node:fs";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { networkInterfaces, tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { settings } from "../../base/config.ts";
import { orUndefined } from "../../base/lenient.ts";
import { connect } from "../../client/connect.ts";
import type { HubRoute } from "../../gateway/hub/routes.ts";
import { refusalIn } from "../../io/tls/reasons.ts";
import { views } from "../../master/console/console.ts";
import { preface } from "../../rpc/hello.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { AnyMethod, Service } from "../../rpc/method.ts";
import * as relay from "../../rpc/relay.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { sampleRequest } from "../fixtures/sample-requests.ts";
import { startFakeHub } from "../hub/fake-hub.ts";
import { runCli, writeModel } from "../processes/cluster.ts";
import { addAccount, makeClusterSecurity } from "../processes/cluster-security.ts";
import { freePortBlock, startRole } from "../processes/role-process.ts";
import { signHead } from "../signed-s3-requests.ts";
import { polling } from "../until.ts";
import { type Answer, dial, type Visit, type Visitor, Visits } from "./visitor.ts";

const until = polling({ timeoutMs: 30_000, intervalMs: 50 });
const source = new URL("../..", import.meta.url).pathname;
const read = (file: string) => readFileSync(join(source, file), "utf8");
const model = "/models/acme/chat";
const file = `${model}/config.json`;
const content = '{"secret":"of acme"}';
const network = Object.values(networkInterfaces())
  .flat()
  .find((each) => each?.family === "IPv4" && !each.internal)?.address;
const skip = (process.getuid?.() !== 0 || network === undefined) && "another user and address need root and a network";

/** The ports of `headpond up` above its base, by their settings. */
const ports = {
  "master.rpc": 0,
  "master.http": 1,
  "journal.raft.listen": 2,
  "worker.data": 10,
  "worker.http": 11,
  "gateways.s3": 12,
  "gateways.hf": 13,
  "gateways.files": 14,
};
type Listener = keyof typeof ports;

/** Every source that creates a server, and whom that serves. */
const servers = {
  "master/wiring.ts": "the table",
  "worker/wiring.ts": "the table",
  "worker/serve/data-server.ts": "the table; plain blocks need a token that peers exchange over TLS",
  "server/serve-worker.ts": "the table",
  "server/serve-journal.ts": "the table",
  "server/bootstrap-probe.ts": "the Raft port of a master that waits, under the same rule",
  "cli/kubernetes/run-controller.ts": "health and metrics",
  "cli/kubernetes/run-keeper.ts": "health and metrics",
  "cli/kubernetes/serve-csi.ts": "health and metrics; the pods' mirrors (pod-mirrors.test.ts)",
  "cli/run/run-mirror.ts": "its engine, which has the secret in the URL",
};

/** What every caller may ask for, and why. */
const forAnybody = [
  // Health checks, metrics without names, and what every copy of the program contains.
  /^(master|worker)\.http GET \/(healthz|readyz|metrics|api\/v1\/openapi\.json|console\.(css|js|svg))$/,
  /^worker\.data GET \/v1\/alive$/,
  /^gateways\.hf GET \/api\/agent-harnesses$/,
  // These need a secret of their own: a webhook's, a lease's key, a site's pass or an upload's id.
  /^master\.http POST \/hooks\//,
  /^worker\.data (renewLease|releaseLease|makeLeaseEvictable)$/,
  /^worker\.data GET \/v1\/site-relay\//,
  /^gateways\.s3 GET \/\?id=/,
];
/** With access control on, these serve a caller without a grant, and name nothing. */
const withoutGrants = [
  // To find the leader, to sign in, or to redeem a site's invitation.
  /[ /](masters|identify|admitSite|sign-in)$/,
  // Listings of what the caller may see.
  /^gateways\.s3 GET \/$|^gateways\.hf GET \/(api\/models|api\/organizations\/.*|nothing)$/,
];
/** A caller with any grant may also see the state of the cluster, and manage its own sessions and tokens. */
const forMembers = [
  ...withoutGrants,
  /[ /](openSession|keepSession|closeSession|access|changeAccess|revokeLease|removePolicy|leases\/(renew|release))$/,
  /[ /](clusterStatus|journalStatus|members|serverInfo|workers|activity|prices|egressBudgets|siteReports|sites|drains)$/,
  /^master\.http GET \/api\/v1\/(cluster|journal|tunnel)$|^worker\.http GET \/v1\/status$|whoami-v2$/,
  // Listings of what the caller may see.
  /[ /](mounts|mountHealth|unknownPaths|modelPaths|modelSummaries|jobs|leases|kubernetesStatus|quotas)$/,
  /[ /](aliases|rollouts|versions|policies)$|^master\.http GET \/api\/v1\/(models|why|events)$|^gateways\.files GET \/$/,
  new RegExp(`^master\\.http GET /(${[...views.keys(), "action"].join("|")})$`),
];

const hubPaths = {
  "agent-harnesses": "/api/agent-harnesses",
  whoami: "/api/whoami-v2",
  organization: "/api/organizations/acme/overview",
  repositories: "/api/models",
  info: "/api/models/acme/chat",
  tree: "/api/models/acme/chat/tree/main",
  "paths-info": "/api/models/acme/chat/paths-info/main",
  refs: "/api/models/acme/chat/refs",
  commits: "/api/models/acme/chat/commits/main",
  "auth-check": "/api/models/acme/chat/auth-check",
  manifest: "/v2/acme/chat/manifests/latest",
  resolve: "/acme/chat/resolve/main/config.json",
  unknown: "/nothing",
} satisfies Record<HubRoute["kind"], string>;

type Probe = { readonly name: string; readonly isHttp: boolean; readonly send: (visits: Visits) => Promise<Answer> };

async function probesOf(base: number, fileId: string, admin: Visitor): Promise<Probe[]> {
  const at = (listener: Listener) => ({ host: "127.0.0.1", port: base + ports[listener] });
  const sample = (method: AnyMethod, name: string) => {
    const values = { model: "acme/chat", worker: "worker-1", ...(name.endsWith("describe") && { id: fileId }) };
    return sampleRequest(method, name.endsWith("Alias") ? `${model}@prod` : file, fileId, {
      includes: (field) => ["path", "policy"].includes(field),
      valueOf: (field, { type }) => (type === "string" ? values[field as "model"] : undefined),
    });
  };
  const http = (listener: Listener, line: string, more: Partial<Visit> = {}): Probe => {
    const [method = "", path = ""] = line.split(" ");
    // S3 clients have no tokens.
    const headers = { ...more.headers, ...(listener === "gateways.s3" && { authorization: undefined }) };
    const send = (visits: Visits) => visits.request(at(listener), { method, path, ...more, headers });
    return { name: `${listener} ${line}`, isHttp: true, send };
  };
  const rpc = (listener: Listener, service: Service, label = ""): Probe[] =>
    Object.values(service.methods).map((method) => ({
      name: `${listener} ${label}${method.name}`,
      isHttp: false,
      send: (visits) => visits.call(at(listener), service, method, sample(method, method.name)),
    }));
  const json = (body: unknown) => ({ headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
  await using asAdmin = new Visits(admin);
  const routes = routesIn((await asAdmin.request(at("master.http"), { path: "/api/v1/openapi.json" })).text);
  const methods = new Map(Object.values(masterService.methods).map((each) => [`/api/v1/rpc/${each.name}`, each]));
  const api = routes.map(({ method, path, query, schema }) => {
    const tunnel = path.endsWith("tunnel") ? { headers: { upgrade: "headpond-tunnel" } } : {};
    if (method === "GET") return http("master.http", `GET ${path}${query}`, tunnel);
    const body = sample((methods.get(path) ?? { name: path, request: schema }) as AnyMethod, path);
    return http("master.http", `POST ${path}`, json(body));
  });
  const dataSource = read("worker/serve/data-server.ts");
  const dataKinds = new Set([
    ...Array.from(dataSource.matchAll(/kind === "([\w-]+)"/g), ([, kind]) => kind),
    ...Object.entries(relay).flatMap(([name, value]) => (name.endsWith("Route") ? [value] : [])),
  ]);
  const data = [...dataKinds].flatMap((kind) =>
    kind === "alive"
      ? ["GET /v1/alive"]
      : ["GET", "POST", "PUT"].flatMap((verb) =>
          ["", `/${fileId}`, `/${fileId}/0`].map((id) => `${verb} /v1/${kind}${id}`),
        ),
  );
  const s3 = (line: string): Probe => {
    const [method = "", path = ""] = line.split(" ");
    const send = (visits: Visits) => {
      const host = visits.visitor.headers?.["host"] ?? `127.0.0.1:${at("gateways.s3").port}`;
      const { headers } = signHead(method, `http://${host}`, path);
      return visits.request(at("gateways.s3"), { method, path, headers });
    };
    return { name: `gateways.s3 signed ${line}`, isHttp: true, send };
  };
  const s3Lines = [
    "GET /",
    "GET /models?list-type=2",
    `GET ${file}`,
    `PUT ${file}`,
    `DELETE ${file}`,
    `POST ${file}?uploads`,
  ];
  const raft: Probe = {
    name: "journal.raft.listen",
    isHttp: false,
    send: async ({ visitor }) => {
      const socket = await dial(visitor, at("journal.raft.listen"));
      const bytes = Buffer.concat(
        await socket
          .end("not a peer's hello\n")
          .toArray()
          .catch(() => []),
      );
      const refusal = refusalIn(bytes);
      return { outcome: refusal === undefined ? "ok" : "refused", text: refusal?.message ?? "" };
    },
  };
  return [
    ...rpc("master.rpc", masterService),
    ...api,
    ...[...views.keys(), "action", "costs.csv", "console.js"].map((view) => http("master.http", `GET /${view}`)),
    ...["action", "sign-in"].map((form) => http("master.http", `POST /${form}`)),
    raft,
    ...rpc("worker.data", workerService),
    ...rpc("worker.data", masterService, "relayed "),
    ...data.map((line) => http("worker.data", line)),
    ...Array.from(read("worker/admin.ts").matchAll(/case "(\/.*)":/g), ([, path]) =>
      http("worker.http", `GET ${path}`),
    ),
    ...s3Lines.flatMap((line) => [s3(line), http("gateways.s3", line)]),
    http("gateways.s3", "GET /?id=none", { headers: { "x-headpond-upload": "locate" } }),
    ...Object.values(hubPaths).map((path) =>
      http("gateways.hf", `${path.includes("paths-info") ? "POST" : "GET"} ${path}`),
    ),
    ...["GET /", `GET ${model}/`, `GET ${file}`, `PUT ${file}`].map((line) => http("gateways.files", line)),
  ];
}

function routesIn(document: string) {
  const { paths } = JSON.parse(document) as { paths: Record<string, Record<string, never>> };
  return Object.entries(paths).flatMap(([path, operations]) =>
    Object.entries(operations).map(([method, { parameters = [], requestBody }]) => {
      const required = (parameters as { name: string; required?: boolean }[]).filter((each) => each.required);
      const query = required.map(({ name }) => `${name}=${name === "path" ? file : "acme/chat"}`).join("&");
      const schema = requestBody?.["content"]["application/json"]["schema"];
      return {
        method: method.toUpperCase(),
        path: path.replace("{name}", "none"),
        query: query && `?${query}`,
        schema,
      };
    }),
  );
}

/** One read of the model at each listener. */
const reads = [
  "master.rpc stat",
  `master.http GET /models`,
  "worker.data relayed stat",
  "worker.http GET /v1/status",
  `gateways.hf GET ${hubPaths.resolve}`,
  `gateways.files GET ${file}`,
];
const readsWithoutGrants = (fileId: string) => [
  ...reads,
  `worker.data GET /v1/files/${fileId}`,
  `gateways.s3 signed GET ${file}`,
  "journal.raft.listen",
];

async function startUp(t: TestContext, { isOpen = false, hasTls = false }) {
  const directory = await mkdtemp(join(tmpdir(), "headpond-listeners-"));
  const hub = await startFakeHub();
  hub.addCommit("open/model", { "config.json": "public" });
  const base = await freePortBlock(20);
  await writeModel(join(directory, "store/acme/chat"), { "config.json": content });
  const security = hasTls ? await makeClusterSecurity(directory) : undefined;
  const { ca, certificate, key, serverName } = security?.master.tls ?? {};
  const own = security && { HEADPOND_TLS_CA: ca, HEADPOND_TLS_CERTIFICATE: certificate, HEADPOND_TLS_KEY: key };
  const variables = { ...own, HEADPOND_TLS_SERVER_NAME: serverName, HEADPOND_CLUSTER_OPEN: String(isOpen) };
  const flags = [
    "--dir",
    join(directory, "data"),
    "--port-base",
    String(base),
    "--masters",
    "2",
    "--hub",
    hub.endpoint,
  ];
  const { process: up } = await startRole("up", ["up", ...flags, "--mount", `/models=file://${directory}/store`], {
    environment: { ...process.env, ...variables },
  });
  const client = connect({ masters: `127.0.0.1:${base}`, ...(security && { tls: security.master.tls }) });
  t.after(async () => {
    await client.close();
    await up.stop("SIGKILL");
    await hub.close();
    await rm(directory, { recursive: true, force: true });
  });
  // The methods for jobs then ask for one that exists.
  await client.load(model);
  await using opened = await client.open(file);
  const fileId = opened.descriptor.id;
  const transport: Visitor = security ? { tls: { ca, servername: serverName } } : {};
  const probes = await probesOf(base, fileId, security ? { tls: { ...transport.tls, cert: certificate, key } } : {});
  const visitOnce = async (visitor: Visitor, visit: Probe["send"]) => {
    await using visits = new Visits({ ...transport, ...visitor });
    return await visit(visits);
  };
  const send = (visitor: Visitor, name: string) =>
    visitOnce(visitor, (probes.find((each) => each.name === name) as Probe).send);
  return {
    ...{ base, directory, client, fileId, pid: up.pid, variables, security, transport, send },
    /** Nothing but the listed routes may answer, and no answer may reveal the model. */
    refusesAll: async (who: string, visitor: Visitor, excepted: readonly RegExp[] = []) => {
      const wrong: string[] = [];
      await using visits = new Visits({ ...transport, ...visitor });
      for (const probe of probes.filter(({ isHttp }) => isHttp || visitor.headers === undefined)) {
        const isExcepted = [...forAnybody, ...excepted].some((pattern) => pattern.test(probe.name));
        const { outcome, text } = await probe.send(visits);
        const hasLeaked = text.includes("of acme") || (outcome === "ok" && /acme.chat/.test(text));
        // The gateways hide a path from a caller that they know.
        const isHidden = visitor.token !== undefined && probe.name.startsWith("gateways") && outcome === "status 404";
        if (hasLeaked || !(isExcepted || isHidden || outcome === "refused"))
          wrong.push(`${probe.name}: ${outcome} ${text.slice(0, 100)}`);
      }
      assert.deepEqual(wrong, [], who);
      assert.equal(await readFile(join(directory, "store/acme/chat/config.json"), "utf8"), content);
    },
    serves: async (who: string, visitor: Visitor, names: readonly string[]) => {
      for (const name of names) {
        const { outcome, text } = await send(visitor, name);
        assert.equal(outcome, "ok", `${who}: ${name}: ${text}`);
      }
    },
    publicModelFor: (visitor: Visitor) =>
      visitOnce(visitor, (visits) =>
        visits.request({ host: "127.0.0.1", port: base + 13 }, { path: "/open/model/resolve/main/config.json" }),
      ),
  };
}

const browser = { "user-agent": "Mozilla/5.0", "accept-language": "en" };
const foreignPage = { headers: { ...browser, origin: "http://site.example" } };
const rebound = { headers: { ...browser, host: "site.example:7071", authorization: "Bearer unverified" } };
const elsewhere = { from: network ?? "" };
const otherUser = { user: 65_534 };
const falseToken = "hp_none_false";
/** A page may use the mirror for public models, which hides the others as the Hub does. */
const ofPage = [/^gateways\.hf GET \/(api\/models|api\/organizations\/.*|nothing)$/];

test("the table has every listener", () => {
  const addresses = Object.entries(settings).filter(([, { kind }]) => kind === "address");
  assert.deepEqual(addresses.map(([key]) => key).toSorted(), Object.keys(ports).toSorted());
  const sources = globSync("**/*.ts", { cwd: source, exclude: ["testing/**", "io/**", "**/*.test.ts"] });
  const serving = sources.filter((each) =>
    /new (HttpServer|RpcServer|TcpPeers)\(|network\.listen\(config/.test(read(each)),
  );
  assert.deepEqual(serving.toSorted(), Object.keys(servers).toSorted());
});

test("without TLS", { skip, timeout: 300_000 }, async (t) => {
  const up = await startUp(t, {});

  await t.test("the process listens on no other port", () => {
    const sockets = globSync(`/proc/${up.pid}/fd/*`).map(
      (link) => /socket:\[(\d+)/.exec(orUndefined(() => readlinkSync(link)) ?? "")?.[1],
    );
    const rows = ["tcp", "tcp6"].flatMap((name) => readFileSync(`/proc/net/${name}`, "utf8").split("\n"));
    const listening = rows
      .map((row) => row.trim().split(/ +/))
      .filter((row) => row[3] === "0A" && sockets.includes(row[9]));
    const offsets = listening.map((row) => Number.parseInt(row[1]?.split(":")[1] ?? "", 16) - up.base);
    // The second master has the next three.
    assert.deepEqual(new Set(offsets), new Set([...Object.values(ports), 3, 4, 5]));
  });

  await t.test("by default, only the server's own user is served", async () => {
    await up.serves("the own user", {}, readsWithoutGrants(up.fileId));
    await up.serves(
      "its browser",
      { headers: browser },
      reads.filter((name) => name.includes("GET")),
    );
    await up.refusesAll("another machine", elsewhere);
    await up.refusesAll("another user", otherUser);
    await up.refusesAll("another user with a false token", { ...otherUser, token: falseToken });
    await up.refusesAll("a proxy on this machine", { headers: { "x-forwarded-for": "203.0.113.9" } });
    await up.refusesAll("a page under a name that it has pointed here", rebound);
    await up.refusesAll("a foreign page", foreignPage, ofPage);
    assert.equal((await up.publicModelFor(foreignPage)).text, "public");
    assert.equal((await up.publicModelFor({ ...foreignPage, ...elsewhere })).outcome, "refused");
    const { text } = await up.send(otherUser, "master.rpc stat");
    assert.match(text, /runs as user 65534.*TLS and access control.*cluster\.open/);
  });

  await t.test("doctor names a worker that is refused", async () => {
    const doctor = async () => (await runCli(["doctor", "--masters", `127.0.0.1:${up.base}`], up.directory)).stdout;
    assert.doesNotMatch(await doctor(), /being refused/);
    await up.send({ ...elsewhere, role: "worker" }, "master.rpc heartbeat");
    assert.match(await doctor(), /a worker is being refused: the caller is at .*cluster\.open/);
  });

  await t.test("with access control, only grants count", async () => {
    const turned = await runCli(["access", "on", "--masters", `127.0.0.1:${up.base}`], up.directory);
    assert.equal(turned.code, 0, turned.stderr);
    await withGrants(up, /hp_[\w-]+/.exec(turned.stdout + turned.stderr)?.[0] ?? "");
  });
});

test("with TLS", { skip, timeout: 300_000 }, async (t) => {
  const up = await startUp(t, { hasTls: true });

  await t.test("a caller without a certificate gets nothing unless it is the server's own user", async () => {
    const { certificate: cert, key } = up.security?.client.tls ?? {};
    const withCertificate = { ...elsewhere, tls: { ...up.transport.tls, cert, key } };
    await up.serves("a certificate", withCertificate, reads.slice(0, 4));
    await up.serves("the own user", {}, reads.slice(3));
    await up.refusesAll("another machine", elsewhere);
    await up.refusesAll("another user with a false token", { ...otherUser, token: falseToken });
  });

  await t.test("with access control, only grants count", async () => {
    const flags = ["access", "on", "--masters", `127.0.0.1:${up.base}`];
    const turned = await runCli(flags, up.directory, undefined, up.variables as Record<string, string>);
    assert.equal(turned.code, 0, turned.stderr);
    await withGrants(up, /hp_[\w-]+/.exec(turned.stdout + turned.stderr)?.[0] ?? "");
  });
});

test("an open cluster serves everybody but foreign pages", { skip, timeout: 300_000 }, async (t) => {
  const up = await startUp(t, { isOpen: true });
  await up.serves("another machine", elsewhere, readsWithoutGrants(up.fileId));
  await up.serves("another user", otherUser, readsWithoutGrants(up.fileId));
  assert.equal((await up.send(foreignPage, `gateways.hf GET ${hubPaths.resolve}`)).outcome, "refused");
  assert.equal((await up.publicModelFor({ ...foreignPage, ...elsewhere })).text, "public");
  const changing = { headers: { ...rebound.headers, origin: "http://site.example:7071" } };
  for (const name of [
    `gateways.files PUT ${file}`,
    `gateways.s3 signed PUT ${file}`,
    "master.http POST /api/v1/rpc/mkdir",
  ])
    assert.equal((await up.send(changing, name)).outcome, "refused", name);
});

async function withGrants(up: Awaited<ReturnType<typeof startUp>>, token: string): Promise<void> {
  await using admin = connect({
    masters: `127.0.0.1:${up.base}`,
    token,
    ...(up.security && { tls: up.security.client.tls }),
  });
  const owner = await addAccount(admin, "owner", { "/models/acme": "read" });
  const other = await addAccount(admin, "other", { "/models/other": "write" });
  const revoked = await addAccount(admin, "revoked", { "/models": "write" });
  await up.serves("a token before its revocation", { token: revoked.token }, ["master.rpc stat"]);
  await admin.permissions.change({ removeCredentials: [revoked.id] });
  const isRefused = async (visitor: Visitor, name: string) => (await up.send(visitor, name)).outcome === "refused";
  await until(() => isRefused({}, `worker.data GET /v1/files/${up.fileId}`));
  await until(() => isRefused({}, `gateways.files GET ${file}`));
  // With TLS those were refused before, so only this shows that the worker has learned of the change.
  await until(async () => !(await isRefused({ ...elsewhere, token: owner.token }, "worker.data relayed stat")));
  await up.serves("the owner", { ...elsewhere, token: owner.token }, reads);
  // Without TLS, the Raft port knows no tokens, and keeps to the local rule.
  await up.refusesAll("no credential", elsewhere, withoutGrants);
  await up.refusesAll("a false token", { ...otherUser, token: falseToken }, withoutGrants);
  await up.refusesAll("a revoked token", { ...elsewhere, token: revoked.token }, withoutGrants);
  await up.refusesAll("a foreign page", foreignPage, withoutGrants);
  await up.refusesAll("another team", { ...elsewhere, token: other.token }, forMembers);

  await admin.permissions.change({ grant: [{ to: "everyone", right: "read", path: "/" as never }] });
  await until(async () => !(await isRefused(elsewhere, `gateways.files GET ${file}`)));
  await up.serves(
    "everyone",
    elsewhere,
    reads.filter((name) => !name.includes("relayed")),
  );
  assert.ok(await isRefused(foreignPage, `gateways.hf GET ${hubPaths.resolve}`));
  assert.equal((await up.publicModelFor(foreignPage)).text, "public");

  // A node sees a tunnel as a local caller, so one that a token has opened must not outlast access control.
  const tunnel = await dial(
    { ...up.transport, ...elsewhere },
    { host: "127.0.0.1", port: up.base + ports["master.http"] },
  );
  const head = ["host: localhost", "upgrade: headpond-tunnel", `authorization: Bearer ${other.token}`];
  tunnel.write(`GET /api/v1/tunnel HTTP/1.1\r\n${head.join("\r\n")}\r\n\r\n`);
  assert.match(String((await once(tunnel, "data"))[0]), /^HTTP\/1.1 101/);
  tunnel.pause();
  await admin.permissions.change({ isOn: false });
  // The RPC port would answer this with the reason why it is no hello.
  tunnel.write(Buffer.concat([preface, Buffer.alloc(16, 0xff)]));
  assert.deepEqual(await tunnel.toArray().catch(() => []), []);
}
