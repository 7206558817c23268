/**
 * Lets a release use a cluster with a local journal as its users did, as far as it had the features, and then stops it.
 * That leaves `master`, `cache`, `backup` and `store`, and `site-master` and `site-cache` if the release had sites.
 */

import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { mkdir, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { present } from "../../base/assert.ts";
import { defined } from "../../base/defined.ts";
import type { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import { noEngines } from "../../base/models/engine-counts.ts";
import type { Path } from "../../base/path.ts";
import { KiB, MiB } from "../../base/units.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { writeModel } from "../processes/cluster.ts";
import { polling } from "../until.ts";
import { host, type ReleaseProgram } from "./release-program.ts";
import { digestsOf, type Recording, reportOf, tokens } from "./report.ts";

type Stage = {
  readonly program: ReleaseProgram;
  readonly store: string;
  readonly home: HeadpondClient;
  readonly site: HeadpondClient | undefined;
};

const until = polling({ timeoutMs: 120_000, intervalMs: 50 });
const models = "/models/acme";
const tokenHash = digestHex("sha256", "recorded");
const centuryMs = 100 * 365 * 86_400_000;

export async function recordHome(
  program: ReleaseProgram,
  directory: string,
): Promise<Pick<Recording, "home" | "cached" | "digest" | "site">> {
  const { release } = program;
  const { isAtLeast } = release;
  const store = join(directory, "store");
  await mkdir(join(store, "acme"), { recursive: true });
  const tokenFile = join(program.settings, "node-token");
  await writeFile(tokenFile, tokens.node);
  await using issuer = await startIssuer();
  const security = isAtLeast("0.1.0") && { access: { tokenFile, issuers: [issuer.settings] } };
  const tls = isAtLeast("0.8.0") ? await certificate() : undefined;
  const started = await startCluster(program, `${directory}/`, 7070, { ...security, ...(tls && { tls }) });
  const token = isAtLeast("0.1.0") ? tokens.admin : undefined;
  await using home = await program.connect({ masters: started.masters, ...defined({ token, tls }) });
  await until("the worker has registered", async () => (await home.workers()).workers.length === 1);
  await home.mount("/models", `file://${store}`);
  if (isAtLeast("0.1.0")) {
    await addAccounts(home, program);
    // An issuer's user creates a token for itself.
    await using carol = await program.connect({ masters: started.masters, token: issuer.token, ...defined({ tls }) });
    const own = { id: "carol", name: "carol", hash: tokenHash, expiresMs: Date.now() + 1_800_000 };
    await carol.permissions.change({ addCredentials: [own] });
  }

  const invited = tls && (await home.sites.invite("s0", [models], { address: `${host}:7072` }));
  const ofSite = invited && (await startCluster(program, join(directory, "site-"), 7170, {}, invited.invitation));
  await using site = ofSite && (await program.connect({ masters: ofSite.masters }));
  if (site !== undefined) await until("the site has joined", async () => (await site.mounts()).length > 0);

  const stage = { program, store, home, site };
  const cached = await addFiles(stage);
  if (isAtLeast("0.1.0")) cached.push(...(await addPolicy(stage)));
  if (isAtLeast("0.3.0")) await addLease(stage);
  if (isAtLeast("0.9.0")) await addRollouts(stage);

  const atSite = cached.filter((path) => path.startsWith(`${models}/chat/v2/`));
  const recording = {
    cached: await digestsOf(home, cached),
    ...(site && { site: { cached: await digestsOf(site, atSite), report: await reportOf(site, release) } }),
    home: await reportOf(home, release),
  };
  const digest = await until("the state rests during a backup", async () => {
    const before = await ownStatus(home);
    await program.backUp(present(started.masters[0], "a master"), join(directory, "backup"), tls);
    const after = await ownStatus(home);
    return before.appliedIndex === after.appliedIndex && after.digestIndex === after.appliedIndex && after.digest;
  });
  await site?.close();
  await ofSite?.stop();
  await home.close();
  await started.stop();
  return { ...recording, digest };
}

async function ownStatus(client: HeadpondClient) {
  return present((await client.cluster()).masters[0], "the master reports itself");
}

/** An issuer of tokens, and one that it has given to `carol`. */
async function startIssuer() {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const keys = JSON.stringify({ keys: [publicKey.export({ format: "jwk" })] });
  const server = createServer((_, response) => response.end(keys)).listen(7079, host);
  await once(server, "listening");
  const settings = { issuer: "https://login.example", audience: "headpond", keys: `http://${host}:7079/` };
  const claims = {
    iss: settings.issuer,
    aud: settings.audience,
    sub: "carol",
    exp: Math.floor(Date.now() / 1000) + 3600,
  };
  const signed = [{ alg: "ES256" }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  const signature = sign("sha256", Buffer.from(signed), { key: privateKey, dsaEncoding: "ieee-p1363" });
  const token = `${signed}.${signature.toString("base64url")}`;
  return { settings, token, [Symbol.asyncDispose]: () => server[Symbol.asyncDispose]() };
}

/** A home needs TLS. The keys are not recorded. */
async function certificate() {
  const serverName = "home.internal";
  const authority = await makeAuthority("home", Date.now(), 2);
  const issued = await issue(authority, { names: [serverName], use: "master", nowMs: Date.now(), days: 1 });
  return { ca: authority.certificate, ...issued, serverName };
}

/** One master and one worker, whose directories are `prefix` followed by `master` and `cache`. */
async function startCluster(program: ReleaseProgram, prefix: string, port: number, both: object, invitation?: string) {
  const [rpc, http, data, workerHttp] = [0, 1, 2, 3].map((offset) => `${host}:${port + offset}`);
  const masters = [`${rpc}`];
  await program.format(`${prefix}master`, { type: "local", clusterId: crypto.randomUUID() as string as ClusterId });
  const master = await program.start("master", {
    ...both,
    master: { dir: `${prefix}master`, rpc, http },
    ...(invitation && { site: { invitation } }),
  });
  const dirs = [{ path: `${prefix}cache`, capacity: "1GiB" }];
  const files = program.release.isAtLeast("0.1.0") && { files: "ready" };
  const worker = await program.start("worker", {
    ...both,
    worker: { id: "w1", masters, dirs, advertise: host, data, http: workerHttp, ...files },
  });
  const stop = async (): Promise<void> => {
    await worker.stop();
    await master.stop();
  };
  return { masters, stop };
}

async function addAccounts(home: HeadpondClient, { release }: ReleaseProgram): Promise<void> {
  const hash = tokenHash;
  await home.permissions.change({
    isOn: true,
    addCredentials: [
      { id: "admin", name: "admin", hash },
      { id: "ann", name: "ann", groups: ["research"], hash, expiresMs: Date.now() + centuryMs },
      { id: "bob", name: "bob", hash, within: [{ right: "read", path: models }] },
    ],
    grant: [
      { to: "admin", right: "admin", path: "/" },
      { to: "group:research", right: "read", path: `${models}/chat` },
      { to: "bob", right: "write", path: models },
      { to: "carol", right: "read", path: models },
    ],
  });
  // A name that the state machine stores under its hash, and a grant that outlives its user's tokens.
  if (release.isAtLeast("0.12.0"))
    await home.permissions.change({
      grant: [{ to: "group:ML Team", right: "load", path: models }],
      removeCredentials: ["bob"],
    });
  const budget = { name: "monthly", path: "/models" as Path, from: "*", to: "*", per: "month", unit: "bytes" } as const;
  await home.egress.setBudget({ ...budget, limit: 1e12, hard: false, readers: "continue" });
  if (release.isAtLeast("0.8.0")) await home.quotas.set("research", "500MiB");
}

/** Returns the paths that are cached. */
async function addFiles({ program, store, home }: Stage): Promise<string[]> {
  const { isAtLeast } = program.release;
  // Two blocks that differ, a file for a pack, and the same bytes under two names.
  const large = Buffer.alloc(4 * MiB + 777, "large").fill("second block", 4 * MiB);
  const twin = Buffer.alloc(70 * KiB, "twin");
  const files = { "large.bin": large, "small.txt": "small", "twin-1.bin": twin, "twin-2.bin": twin };
  await writeModel(join(store, "data"), files);
  await Array.fromAsync(home.sync("/models", { recursive: true }));
  await write(home, "/models/data/draft.bin", Buffer.alloc(70 * KiB, "written"));
  await home.rename("/models/data/draft.bin", "/models/data/written.bin");
  const { state } = await (await home.load("/models/data")).done();
  if (state !== "succeeded") throw new Error(`the load has ${state}`);
  await home.pin("/models/data/large.bin");
  await home.replicas("/models/data/small.txt", { min: 1, max: 2 });
  await changeNames(home, "/notes");
  const cached = [...Object.keys(files), "written.bin"].map((name) => `/models/data/${name}`);
  if (!isAtLeast("0.1.0")) return cached;
  await home.mount("/scratch", "workers://", { options: { copies: "1" } });
  await write(home, "/scratch/only-copy.bin", Buffer.alloc(70 * KiB, "only copy"));
  if (isAtLeast("0.4.0")) await home.symlink("only-copy.bin", "/scratch/latest");
  return [...cached, "/scratch/only-copy.bin"];
}

/** The workers of early releases sometimes drop a write just after their start. Their client says that it may be repeated. */
async function write(client: HeadpondClient, path: string, bytes: Buffer): Promise<void> {
  await until(`${path} is written`, () =>
    client.write(path, bytes).catch((error: HeadpondError) => (error.retryable ? false : Promise.reject(error))),
  );
}

/** Changes that need no worker. */
export async function changeNames(client: HeadpondClient, path: string): Promise<void> {
  await client.mkdir(`${path}/old/inner`, { recursive: true });
  await client.create(`${path}/old/empty`, { attributes: { purpose: "test" } });
  await client.create(`${path}/removed`);
  await client.rename(`${path}/old`, `${path}/größer`);
  await client.remove(`${path}/removed`);
  await client.setAttributes(`${path}/größer`, { set: { colour: "blue" }, mode: 0o750, owner: "ann" });
  await client.ttl(`${path}/größer/inner`, centuryMs / 10);
}

/** `chat@prod` has served three versions, and is rolled back to the second. Returns the paths that are cached. */
async function addPolicy(stage: Stage): Promise<string[]> {
  const { program, home } = stage;
  await home.policies.set("chat", { match: [`${models}/chat`], to: "all", keep: 3, alias: "prod" });
  for (const number of [1, 2, 3]) await rollOut(stage, "chat", number);
  const rollback = program.release.isAtLeast("0.8.0");
  await home.aliases.set(`${models}/chat@prod`, `${models}/chat/v2`, rollback ? { rollback } : {});
  await serves(stage, "chat", 2);
  await home.aliases.set(`${models}/chat@first`, `${models}/chat/v1`);
  return Object.keys(filesOf("chat", 2)).map((name) => `${models}/chat/v2/${name}`);
}

async function addLease({ home }: Stage): Promise<void> {
  const path = `${models}/chat/v2`;
  const { worker, directory } = await until("the version is exported", async () => {
    const { places = [] } = (await home.models()).find((model) => model.path === path) ?? {};
    return places.find((place) => place.directory !== undefined);
  });
  await home.leases.acquire({ worker, path, directory: `${directory}`, holder: "an engine", kind: "permanent" });
}

/** `aborted` has returned from its first wave, `gated` waits after it, and `finishing` waits for a workload. */
async function addRollouts(stage: Stage): Promise<void> {
  const { program, home, site } = stage;
  const stateOf = async (name: string) => (await home.rollouts.list({ path: `${models}/${name}@prod` }))[0]?.state;
  const policyOf = (name: string) => ({ match: [`${models}/${name}`], to: "all", keep: 2, alias: "prod" });
  for (const name of ["aborted", "gated"]) {
    await home.policies.set(name, { ...policyOf(name), waves: [{ sites: ["s0"] }] });
    await rollOut(stage, name, 1);
    await publish(stage, name, 2);
    await until(`${name} waits at its gate`, async () => (await stateOf(name)) === "awaiting-promotion");
    await serves({ ...stage, home: present(site, "the release has sites") }, name, 2);
  }
  await home.rollouts.abort(`${models}/aborted@prod`);
  await serves(stage, "aborted", 1);
  if (!program.release.isAtLeast("0.10.0")) return;

  await home.policies.set("finishing", { ...policyOf("finishing"), autoAbort: true });
  await rollOut(stage, "finishing", 1);
  const { commit } = await home.revision(`${models}/finishing/v1`);
  const row = { workload: "Deployment/ml/chat", model: `${models}/finishing` as Path, alias: "prod", commit };
  const engines = program.release.isAtLeast("0.11.0") && { engines: { ...noEngines, ready: 1 } };
  const pods = { wantedPods: 1, readyPods: 1, otherPods: 0, ...engines };
  await home.reportWorkloads({ rows: [{ ...row, state: "available", ...pods }] });
  await publish(stage, "finishing", 2);
  await serves(stage, "finishing", 2);
}

/** Releases disagree on whether the table and the note belong to a version's contents. */
function filesOf(name: string, number: number): Record<string, string | Buffer> {
  const weights = safetensors([70 * KiB, name.length], number);
  return { "config.json": "{}", "model.safetensors": weights, "labels.csv": "a,b", "README.md": name };
}

async function publish({ store, home }: Stage, name: string, number: number): Promise<void> {
  await writeModel(join(store, "acme", name, `v${number}`), filesOf(name, number));
  await Array.fromAsync(home.sync("/models", { recursive: true }));
}

async function rollOut(stage: Stage, name: string, number: number): Promise<void> {
  await publish(stage, name, number);
  await serves(stage, name, number);
}

/** Waits until home and the site serve the version from their caches, and `home` has nothing left to load. */
async function serves({ home, site }: Stage, name: string, number: number): Promise<void> {
  const path = `${models}/${name}/v${number}`;
  for (const client of site === undefined ? [home] : [home, site]) {
    await until(`${path} is served`, async () => {
      const alias = (await client.aliases.list()).find((each) => each.path === `${models}/${name}@prod`);
      const versions = alias?.target.path === path ? await client.policies.versions({ path }) : [];
      return versions.some(({ readyOn }) => readyOn.length > 0);
    });
  }
}
