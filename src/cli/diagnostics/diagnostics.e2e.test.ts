/** `logs level` and `report` against two masters and two workers with access control, planted secrets and lost nodes. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { parseAddress } from "../../base/address.ts";
import { connect } from "../../client/connect.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { RpcClient } from "../../rpc/client.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { type CliResult, writeModel } from "../../testing/processes/cluster.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePorts, type StartedRole, startConfiguredRole } from "../../testing/processes/role-process.ts";
import { polling } from "../../testing/until.ts";
import type { Summary } from "./bundle.ts";

const { runCli } = reusedCli();
const options = { timeout: 240_000 };
const until = polling({ timeoutMs: 60_000, intervalMs: 50 });
/** Part of every planted secret. */
const planted = "PLANTED";
const roles = new Map<string, StartedRole>();
const issued: string[] = [];
let directory: string;
let masters: string;
let origin: string;
let admin = "";

/** An under store that serves anything, and a webhook receiver that fails. */
const server = createServer((request, response) => {
  response.writeHead(request.method === "POST" ? 500 : 200, { "content-type": "application/xml" });
  response.end("<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>");
});

before(async () => {
  directory = await mkdtemp(join(tmpdir(), "headpond-report-"));
  await writeModel(join(directory, "models"), { "acme/tiny/model.safetensors": "weights" });
  const tokenFile = join(directory, "node-token");
  await writeFile(tokenFile, `${planted}-node-token-0123456789abcdef0123456789`);
  const [web = 0, ...ports] = await freePorts(5);
  await new Promise<void>((listening) => server.listen(web, "127.0.0.1", listening));
  origin = `127.0.0.1:${web}`;
  const at = (i: number): string => `127.0.0.1:${ports[i]}`;
  masters = `${at(0)},${at(1)}`;
  const environment = {
    ...process.env,
    HTTPS_PROXY: `http://ann:${planted}-proxy@${origin}`,
    NO_PROXY: "127.0.0.1",
    HF_TOKEN: `${planted}-hub-token`,
    OTEL_EXPORTER_OTLP_ENDPOINT: `http://ann:${planted}-collector@${origin}/${planted}`,
    OTEL_EXPORTER_OTLP_HEADERS: `x-team=${planted}-header,${planted}-malformed`,
  };
  const start = async (id: string, role: "master" | "worker", config: object, args: string[] = []): Promise<void> => {
    const whole = { ...config, access: { tokenFile } };
    roles.set(id, await startConfiguredRole(id, role, directory, whole, { environment, args }));
  };
  const master = (id: string, i: number, raft: object): object => ({
    master: { id, dir: join(directory, id), rpc: at(i), http: "127.0.0.1:0" },
    journal: {
      type: "raft",
      raft: { listen: at(2 + i), electionTimeout: "2s", ...raft },
      zookeeper: { storeOptions: { sas: `${planted}-journal` } },
    },
  });
  const worker = (id: string): object => ({
    worker: {
      ...{ id, masters, data: "127.0.0.1:0", http: "127.0.0.1:0", threads: 1 },
      dirs: [{ path: join(directory, id), capacity: "256MiB" }],
    },
    gateways: { s3Keys: { AKEXAMPLE: `${planted}-gateway` } },
  });
  await start("m1", "master", master("m1", 0, { members: { m1: at(2) } }));
  await start("m2", "master", master("m2", 1, {}), ["--join", at(0)]);
  await Promise.all(["w1", "w2"].map((id) => start(id, "worker", worker(id))));
  admin = (await ok("access on")).trim();
  issued.push(admin);
  for (const id of ["w1", "w2"]) {
    const metrics = async (): Promise<string> =>
      (await fetch(`${roles.get(id)?.ready.endpoints["http"]}/metrics`)).text();
    await until(`a heartbeat has turned access control on at ${id}`, async () =>
      /^headpond_worker_access_on 1$/m.test(await metrics()),
    );
  }
}, options);

after(async () => {
  await Promise.all([...roles.values()].map(({ process }) => process.stop("SIGKILL")));
  server.closeAllConnections();
  server.close();
  await rm(directory, { recursive: true, force: true });
});

function run(words: string, token = admin): Promise<CliResult> {
  return runCli([...words.split(" "), "--masters", masters], directory, undefined, { HEADPOND_TOKEN: token });
}

async function ok(words: string, expected = 0): Promise<string> {
  const { code, stdout, stderr } = await run(words);
  assert.equal(code, expected, `${words}: ${stdout}${stderr}`);
  return stdout;
}

async function levels(words: string, expected = 0): Promise<string> {
  const rows = JSON.parse(await ok(`logs level ${words}`, expected)) as { id: string; level?: string }[];
  return rows
    .map(({ id, level = "unknown" }) => `${id}=${level}`)
    .toSorted()
    .join(" ");
}

/** Unpacks a bundle with the system's tar. */
async function unpack(name: string): Promise<Map<string, string>> {
  const target = await mkdtemp(join(directory, "unpacked-"));
  execFileSync("tar", ["-xzf", join(directory, name), "-C", target, "--strip-components=1"]);
  const names = (await readdir(target, { recursive: true })).filter((path) => path.includes("."));
  return new Map(
    await Promise.all(names.map(async (path) => [path, await readFile(join(target, path), "utf8")] as const)),
  );
}

test("only an administrator changes log levels or gets a report", options, async () => {
  const ann = (await ok("tokens add ann")).trim();
  issued.push(ann);
  await ok("access grant ann read /");
  for (const words of ["logs level debug", "report denied.tar.gz"]) assert.equal((await run(words, ann)).code, 6);
  assert.equal(existsSync(join(directory, "denied.tar.gz")), false);

  const direct = new RpcClient({
    service: workerService,
    address: parseAddress(roles.get("w1")?.ready.endpoints["data"] ?? ""),
    ...{ network: new TcpNetwork(), clock: new NodeClock(), logger: silentLogger },
    self: { software: "test", role: "client", name: "test" },
  });
  try {
    const request = { worker: "w1" as never };
    await assert.rejects(direct.call(workerService.methods.nodeReport, request), { code: "unauthenticated" });
  } finally {
    await direct.close();
  }
});

test("the level changes on the chosen nodes, reverts by itself and is audited", options, async () => {
  assert.equal(await levels("debug --json --node m2 w1"), "m2=debug w1=debug");
  assert.equal(await levels("--for 200ms --json --node w2 error"), "w2=error");
  while (!(roles.get("w2")?.process.log ?? "").includes('"from":"error","to":"info"')) await sleep(50);
  assert.equal(await levels("--json"), "m1=info m2=debug w1=debug w2=info");
  assert.match(await ok("logs level debug"), /m1 +master +debug +back to info in/);
  const audit = await ok("audit --json");
  for (const action of ["setLogLevel", "prepareDiagnostics"])
    assert.match(audit, new RegExp(`${action}","target":"debug"`));
});

test("a report has every part, and none of the planted secrets", options, async () => {
  await using client = connect({ masters, token: admin });
  await client.mount("/models", `file://${join(directory, "models")}`);
  const keys = { accessKeyId: `${planted}-key-id`, secretAccessKey: `${planted}-mount` };
  await client.mount("/bucket", "s3://bucket", { options: { endpoint: `http://${origin}`, region: "r", ...keys } });
  await (await client.load("/models/acme/tiny")).done();
  await ok("secrets rotate");
  const hook = await ok(
    `hooks add out chat --url http://${origin}/services/${planted}-hook?sig=${planted} --on ready --json`,
  );
  issued.push((JSON.parse(hook) as { secret: string }).secret);
  await ok("hooks test chat", 1);
  // A secret that reaches a job and the logs by mistake.
  await writeModel(join(directory, "models"), { [`acme/token=${planted}/model.safetensors`]: "other weights" });
  for await (const _ of client.sync("/models", { recursive: true }));
  await (await client.load(`/models/acme/token=${planted}`)).done();

  await ok("report whole.tar.gz");
  const files = await unpack("whole.tar.gz");
  for (const [name, text] of files) {
    for (const secret of [planted, ...issued]) {
      assert.deepEqual(
        text.split("\n").filter((line) => line.includes(secret)),
        [],
        name,
      );
    }
  }
  const expected = {
    "cluster.json": /"w2"/,
    "doctor.json": /master m2/,
    "jobs.json": /token=\*\*\*/,
    "models.json": /"READY": 2/,
    "mounts.json": /"accessKeyId": "\*\*\*"/,
    "hooks.json": /"chat"/,
    "policies.json": /\[\]/,
    "budgets.json": /\[\]/,
    "masters/m1/config.json": /"sas": "\*\*\*"/,
    "masters/m2/metrics.txt": /^headpond_build_info/m,
    "masters/m2/log.ndjson": /changed the log level/,
    "workers/w1/config.json": /"AKEXAMPLE": "\*\*\*"/,
    "workers/w1/process.json": /"level": "debug"/,
    "workers/w2/log.ndjson": /changed the log level/,
  };
  for (const [name, pattern] of Object.entries(expected)) assert.match(files.get(name) ?? "", pattern, name);
});

test(
  "without a leader and with nodes down, both commands reach the rest and name what is missing",
  options,
  async () => {
    await using client = connect({ masters, token: admin });
    const leader = (await client.cluster()).masters.find(({ role }) => role === "leader")?.id ?? "";
    const standby = leader === "m1" ? "m2" : "m1";
    await Promise.all([leader, "w2"].map(async (id) => roles.get(id)?.process.stop("SIGKILL")));
    const [shown, json] = await Promise.all([levels("reset --json", 5), ok("report part.tar.gz --json", 5)]);
    assert.equal(shown, [`${leader}=unknown`, `${standby}=info`, "w1=info", "w2=unknown"].toSorted().join(" "));
    const { nodes, missing } = JSON.parse(json) as Summary;
    assert.deepEqual(
      nodes.map(({ id }) => id),
      [standby, "w1"],
    );
    for (const what of [`master ${leader}`, "worker w2", "jobs"])
      assert.ok(
        missing.some((each) => each.what === what),
        what,
      );
    const files = await unpack("part.tar.gz");
    assert.match(files.get("mounts.json") ?? "", /"\/bucket"/);
    assert.match(files.get("doctor.json") ?? "", /there is no leader/);
    assert.match(files.get("why.json") ?? "", /"cause": "no-leader"/);
  },
);
