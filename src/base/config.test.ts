import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { formatAddress } from "./address.ts";
import { environmentName, shownSetting } from "./config.ts";
import { loadConfig } from "./config-loader.ts";
import { configurationReference } from "./config-reference.ts";
import { TiB } from "./units.ts";

test("flag beats environment beats file beats default", () => {
  const file = { master: { id: "file" } };
  const environment = { HEADPOND_MASTER_ID: "environment" };
  assert.equal(loadConfig({}).config["master.id"], "m1");
  assert.equal(loadConfig({ file }).config["master.id"], "file");
  assert.equal(loadConfig({ file, environment }).config["master.id"], "environment");
  const loaded = loadConfig({ file, environment, flags: { "master.id": "flag" } });
  assert.equal(loaded.config["master.id"], "flag");
  assert.equal(loaded.sources["master.id"], "flag");
  assert.equal(loaded.sources["master.dir"], "default");
});

test("values are read with their units", () => {
  const { config } = loadConfig({
    file: {
      worker: { dirs: [{ path: "/nvme0", capacity: "3TiB" }, { path: "/nvme1" }], data: "[::1]:7080" },
      master: { workerTimeout: "3s" },
    },
    environment: { HEADPOND_WORKER_MASTERS: "h1:7070, h2:7070" },
  });
  assert.deepEqual(config["worker.dirs"], [
    { path: "/nvme0", capacityBytes: 3 * TiB },
    { path: "/nvme1", capacityBytes: undefined },
  ]);
  assert.deepEqual(config["worker.data"], { host: "::1", port: 7080 });
  assert.deepEqual(config["worker.masters"], ["h1:7070", "h2:7070"]);
  assert.equal(config["master.workerTimeout"], 3000);
});

test("unknown keys and wrong units are errors that name the nearest right key", () => {
  assert.throws(
    () => loadConfig({ file: { master: { rcp: "h:1" } } }),
    /unknown key master\.rcp: did you mean master\.rpc\?/,
  );
  assert.throws(() => loadConfig({ file: { master: { workerTimeout: 3 } } }), /master\.workerTimeout.*no unit of time/);
  assert.throws(() => loadConfig({ environment: { HEADPOND_MASTER_RCP: "h:1" } }), /did you mean HEADPOND_MASTER_RPC/);
  assert.throws(() => loadConfig({ file: { worker: { dirs: [{ path: "/a", size: "1TiB" }] } } }), /unknown key size/);
  assert.throws(() => loadConfig({ file: [] }), /not a map/);
});

test("empty, quoted and abbreviated values are normalized", () => {
  const empty = loadConfig({ file: { master: { id: "m2", dir: null }, worker: null, journal: { raft: null } } });
  assert.equal(empty.config["master.id"], "m2");
  assert.equal(empty.sources["master.dir"], "default");
  assert.throws(() => loadConfig({ file: { wroker: null } }), /unknown key wroker/);
  const typed = loadConfig({
    file: {
      journal: { type: "Raft", zookeeper: { tls: false } },
      log: { level: "WARN" },
      worker: { masters: "h1 h2;h3" },
    },
  });
  assert.equal(typed.config["journal.type"], "raft");
  assert.equal(typed.config["journal.zookeeper.tls"], "off");
  assert.equal(typed.config["log.level"], "warn");
  assert.deepEqual(typed.config["worker.masters"], ["h1:7070", "h2:7070", "h3:7070"]);
});

test("unreachable master addresses are refused when they are parsed", () => {
  const masters = (value: unknown) => () => loadConfig({ file: { worker: { masters: value } } });
  assert.throws(masters(["http://h1:7070"]), /not a master's address: write h1:7070, without http/);
  assert.throws(masters(["“h1:7070”"]), /typographic quotes: write "h1:7070"/);
  assert.throws(masters(["h1:70700"]), /write HOST:PORT/);
  assert.throws(masters([7070]), /7070 is not a master's address/);
  assert.throws(masters([]), /a list of masters/);
  assert.deepEqual(masters(["::1", "[::1]:7", "10.0.0.1"])().config["worker.masters"], [
    "[::1]:7070",
    "[::1]:7",
    "10.0.0.1:7070",
  ]);
});

test("a capacity without a unit is refused", () => {
  const load = (): unknown => loadConfig({ file: { worker: { dirs: [{ path: "/a", capacity: 3000 }] } } });
  assert.throws(load, /3000 has no unit: write e\.g\. 3000GiB/);
});

test("all problems are reported at once", () => {
  const load = (): unknown => loadConfig({ file: { master: { rpc: "nowhere" }, worker: { place: "here" } } });
  assert.throws(load, (error: Error) => /master\.rpc/.test(error.message) && /worker\.place/.test(error.message));
});

test("S3 keys are known, and never shown", () => {
  const file = { gateways: { s3: "0.0.0.0:7082", s3Keys: { AKONE: "secret-1" } } };
  const loaded = loadConfig({ file });
  assert.deepEqual(loaded.config["gateways.s3Keys"], { AKONE: "secret-1" });
  assert.deepEqual(shownSetting("gateways.s3Keys", loaded.raw["gateways.s3Keys"]), { AKONE: "***" });
  const environment = { HEADPOND_GATEWAYS_S3_KEYS: "AKTWO=a/b+c==,AKTHREE=d" };
  assert.deepEqual(loadConfig({ environment }).config["gateways.s3Keys"], { AKTWO: "a/b+c==", AKTHREE: "d" });
  for (const s3Keys of [{ A: 4711 }, ["secret-1"], { A: { b: "secret-1" } }, "“secret-1”", 4711]) {
    try {
      const { raw } = loadConfig({ file: { gateways: { s3Keys } } });
      assert.doesNotMatch(JSON.stringify(shownSetting("gateways.s3Keys", raw["gateways.s3Keys"])), /secret-1|4711/);
    } catch (error) {
      assert.match((error as Error).message, /gateways\.s3Keys/);
      assert.doesNotMatch((error as Error).message, /secret-1|4711/);
    }
  }
});

test("an exposed S3 gateway needs keys or an explicit opt-out", () => {
  const load = (gateways: object): unknown => loadConfig({ file: { gateways } });
  assert.throws(() => load({ s3: "0.0.0.0:7082" }), /gateways\.s3: name who may use it/);
  load({ s3: "127.0.0.1:7082" });
  load({ s3: "0.0.0.0:7082", s3Anonymous: "read" });
  load({ s3: "0.0.0.0:7082", s3KeysFile: "/run/secrets/s3" });
});

test("the initial members of a Raft cluster are a map in the file and a list in the environment", () => {
  const file = {
    master: { id: "m1" },
    journal: {
      type: "raft",
      raft: {
        listen: "0.0.0.0:7072",
        members: { m1: "h1:7072", m2: "h2:7073" },
        electionTimeout: "250ms",
        heartbeat: "20ms",
      },
    },
  };
  const wanted = { m1: { host: "h1", port: 7072 }, m2: { host: "h2", port: 7073 } };
  const { config } = loadConfig({ file });
  assert.deepEqual(config["journal.raft.members"], wanted);
  assert.equal(config["journal.raft.electionTimeout"], 250);
  const environment = { HEADPOND_JOURNAL_RAFT_MEMBERS: "m1=h1:7072, m2=h2:7073" };
  assert.deepEqual(loadConfig({ environment }).config["journal.raft.members"], wanted);
  assert.deepEqual(loadConfig({}).config["journal.raft.members"], {});
});

test("invalid master ids and addresses are refused", () => {
  const load = (members: unknown) => (): unknown => loadConfig({ file: { journal: { raft: { members } } } });
  assert.throws(load({ "m 1": "h1:7072" }), /"m 1" is not a valid master id/);
  assert.throws(load({ m1: "h1" }), /"h1" is not host:port/);
  assert.throws(load({ m1: "h1:1", m2: "h1:1" }), /two members have the address h1:1/);
  assert.throws(load(["h1:1"]), /is not \{ m1: h1:7072/);
  assert.throws(() => loadConfig({ file: { master: { id: "../m1" } } }), /master\.id.*not a valid master id/);
});

test("a heartbeat that does not fit the election timeout is refused", () => {
  const load = (heartbeat: string, electionTimeout: string) => (): unknown =>
    loadConfig({ file: { journal: { raft: { heartbeat, electionTimeout } } } });
  assert.throws(load("150ms", "300ms"), /heartbeat: 150ms does not fit an electionTimeout of 300ms/);
  assert.throws(load("0ms", "300ms"), /heartbeat: 0ms/);
  assert.doesNotThrow(load("100ms", "300ms"));
});

test("the ZooKeeper journal needs servers, a store, and a user name if it authenticates", () => {
  const load = (zookeeper: object) => (): unknown =>
    loadConfig({ file: { journal: { type: "zookeeper", zookeeper } } });
  const servers = ["zk1:2181", "zk2:2181"];
  const store = "file:///mnt/journal";
  assert.doesNotThrow(load({ servers, store }));
  assert.throws(load({ store }), /zookeeper\.servers: name the servers/);
  assert.throws(load({ servers }), /zookeeper\.store: say where the log is/);
  assert.throws(load({ servers, store, root: "headpond" }), /"headpond" is not a ZooKeeper path/);
  assert.throws(load({ servers, store, sessionTimeout: "50ms" }), /50ms is less than 100ms/);
  assert.throws(load({ servers, store, auth: "sasl", user: "u" }), /sasl needs user and passwordFile/);
  assert.throws(load({ servers, store, auth: "digest", user: "a:b", passwordFile: "/p" }), /no colon/);
  assert.throws(load({ servers, store, tlsKey: "/k" }), /goes with tlsCertificate/);
  const environment = {
    HEADPOND_JOURNAL_ZOOKEEPER_SERVERS: "zk1:2181, [::1]:2182",
    HEADPOND_JOURNAL_ZOOKEEPER_STORE_OPTIONS: "endpoint=https://h/?a=b,region=eu",
  };
  const { config } = loadConfig({ environment });
  assert.deepEqual(config["journal.zookeeper.servers"].map(formatAddress), ["zk1:2181", "[::1]:2182"]);
  assert.deepEqual(config["journal.zookeeper.storeOptions"], { endpoint: "https://h/?a=b", region: "eu" });
});

test("other programs' variables are left alone", () => {
  loadConfig({ environment: { HEADPOND_MASTERS: "h:1", HEADPOND_OTHER: "x", PATH: "/bin" } });
});

test("keys become variable names word by word", () => {
  assert.equal(environmentName("journal.checkpointEvery"), "HEADPOND_JOURNAL_CHECKPOINT_EVERY");
});

test("docs/configuration.md matches the settings", () => {
  const file = readFileSync(new URL("../../docs/configuration.md", import.meta.url), "utf8");
  assert.equal(file, configurationReference(), "run: node bin/headpond config docs > docs/configuration.md");
});

test("the variables that Kubernetes sets for a Service named like a section are ignored, and typos are not", () => {
  const links = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTP", "PORT", "PORT_7071_TCP", "PORT_7071_TCP_PORT"];
  const environment = Object.fromEntries(
    ["MASTER", "WORKER_METRICS"].flatMap((service) => links.map((link) => [`HEADPOND_${service}_${link}`, "1"])),
  );
  loadConfig({ environment });
  assert.throws(() => loadConfig({ environment: { ...environment, HEADPOND_MASTER_DRI: "x" } }), /unknown variable/);
  assert.throws(() => loadConfig({ environment: { HEADPOND_MASTER_PORT: "7070" } }), /unknown variable/);
});

test("a variable can give a list as JSON", () => {
  const issuer = { issuer: "https://k.test", audience: "headpond", prefix: "pod:", tokenFile: "/token", ca: "/ca" };
  const read = (text: string): unknown =>
    loadConfig({ environment: { HEADPOND_ACCESS_ISSUERS: text, HEADPOND_WORKER_MASTERS: "[::1]:7070" } }).config[
      "access.issuers"
    ];
  assert.deepEqual(read(JSON.stringify([issuer])), [{ ...issuer, name: "sub", groups: "groups" }]);
  assert.throws(() => read("[{ issuer: x }]"), /valid JSON/);
  assert.throws(() => read(JSON.stringify([{ ...issuer, keysFile: "/keys" }])), /keysFile replaces/);
  assert.throws(() => read(JSON.stringify([{ ...issuer, ca: 1 }])), /a path for ca/);
});
