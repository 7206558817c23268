/**
 * The table of settings, each with its type, default and description. Validation (config-loader.ts), `config show`,
 * `config docs` and environment variable names derive from it.
 */

import { withoutCredentials } from "./auth/secret-redaction.ts";
import {
  address,
  addresses,
  choice,
  directories,
  duration,
  endpointOrOff,
  flag,
  grants,
  integer,
  integerOrAuto,
  isSecretStoreOption,
  issuers,
  labels,
  masterId,
  masters,
  members,
  names,
  optionalAddress,
  optionalChoice,
  optionalSecret,
  optionalSize,
  optionalSpace,
  optionalText,
  place,
  quotas,
  type Setting,
  secrets,
  size,
  storeOptions,
  text,
} from "./config-kinds.ts";

/** Every setting by its full key. Values in `Config` have these types. */
export const settings = {
  "cluster.name": text("headpond", "Display name of the cluster."),
  "cluster.id": optionalText(
    "Unique id of the cluster; generate it with `uuidgen`. `headpond format` uses it. If it is set, a master refuses to start when its directory is empty or belongs to another cluster, and a worker joins that cluster even with the cache of another.",
  ),
  "cluster.open": flag(
    "Serve callers without a credential from other machines and users. Without access control they can read and change everything, including the nodes' own files. Only for trusted networks; set it on all masters and workers.",
  ),
  "cluster.linkRate": optionalSize(
    "Network bandwidth of one worker in bytes per second, used to compute the minimum load time. Default: 1250MB.",
  ),
  "cluster.originRate": optionalSize(
    "Bandwidth from an under store to one region in bytes per second, used to compute the minimum load time. Default: 1250MB.",
  ),
  "cluster.linkLocalStores": choice(
    "refused",
    ["refused", "allowed"],
    "Whether under stores may use link-local addresses and cloud metadata services, which expose this machine's credentials. Must be the same on all masters and workers.",
  ),
  "master.id": masterId(
    "m1",
    "Name of this master. Must be unique in the cluster, and never reused with another disk.",
  ),
  "master.dir": text("/var/lib/headpond/master", "Directory of the journal and the state."),
  "master.rpc": address("0.0.0.0:7070", "Listen address for clients and workers."),
  "master.http": address("0.0.0.0:7071", "Listen address for the console, JSON API, health checks and metrics."),
  "master.advertise": optionalText(
    "Host name or address by which clients, workers and other masters reach this master. Default: the listen host, or its host in `journal.raft.members`.",
  ),
  "master.secretsFile": optionalText(
    "File with the keys that encrypt the cluster's secrets, identical on all masters. Default: `secrets.key` in `master.dir` (docs/operations/security.md).",
  ),
  "master.inodeCache": size(
    "256MiB",
    "Maximum memory for recently used inodes, at 80 to 150 bytes each. Other inodes are read from the state file.",
  ),
  "master.workerTimeout": duration("10s", "Time after which a disconnected worker counts as lost."),
  "journal.type": choice("local", ["local", "raft", "zookeeper"], "The journal that stores the masters' commands."),
  "journal.checkpointEvery": size("1GiB", "Log size after which the master writes a checkpoint and truncates the log."),
  "journal.raft.listen": address("0.0.0.0:7072", "Listen address for Raft traffic between masters."),
  "journal.raft.members": members(
    "The initial members and their Raft addresses: `{ m1: h1:7072, m2: h2:7072, m3: h3:7072 }`. After bootstrap the journal stores the members, and uses this setting only to find unreachable ones, e.g. after all have moved.",
  ),
  "journal.raft.electionTimeout": duration(
    "300ms",
    "Election timeout T. A master starts an election after a random time between T and 2T without contact from the leader. A leader whose port is closed is replaced sooner.",
  ),
  "journal.raft.heartbeat": duration(
    "30ms",
    "Heartbeat interval of the leader. At most a third of the election timeout.",
  ),
  "journal.raft.logKeep": size(
    "256MiB",
    "Amount of log retained after a checkpoint for lagging masters. A master that lags further receives the checkpoint.",
  ),
  "journal.raft.logMax": size("4GiB", "Maximum size of the log, however far a master lags."),
  "journal.raft.snapshotRate": size(
    "256MiB",
    "Bandwidth limit in bytes per second for sending a checkpoint to another master.",
  ),
  "journal.zookeeper.servers": addresses(
    "The ZooKeeper ensemble that elects the leader: `[zk1:2181, zk2:2181, zk3:2181]`.",
  ),
  "journal.zookeeper.root": text(
    "/headpond",
    "ZooKeeper node under which the masters coordinate. Must not be shared with another cluster.",
  ),
  "journal.zookeeper.sessionTimeout": duration(
    "1s",
    "ZooKeeper session timeout. A master whose session expires drops out of the election. The servers enforce a minimum of two ticks.",
  ),
  "journal.zookeeper.store": optionalText(
    "Shared storage for the log: `file:///mnt/shared/journal`, `s3://bucket/prefix` or `gs://bucket/prefix`.",
  ),
  "journal.zookeeper.storeOptions": storeOptions(
    'Options of that storage, as for a mount: `{ endpoint: "https://s3.example" }`.',
  ),
  "journal.zookeeper.auth": choice(
    "none",
    ["none", "digest", "sasl"],
    "How masters authenticate to ZooKeeper. With authentication, only they can access their nodes. `sasl` uses DIGEST-MD5.",
  ),
  "journal.zookeeper.user": optionalText("User name for `auth`."),
  "journal.zookeeper.passwordFile": optionalText("File whose first line is the password for `auth`."),
  "journal.zookeeper.tls": choice("off", ["off", "on"], "Whether connections to ZooKeeper are encrypted."),
  "journal.zookeeper.tlsCa": optionalText(
    "File with the CA certificates (PEM) that verify the servers. Default: the system's CAs.",
  ),
  "journal.zookeeper.tlsCertificate": optionalText(
    "File with this master's client certificate (PEM), for servers that require one.",
  ),
  "journal.zookeeper.tlsKey": optionalText("File with the private key (PEM) of `tlsCertificate`."),
  "journal.zookeeper.tlsServerName": optionalText(
    "Name to verify in the servers' certificates, if it differs from their host names.",
  ),
  "worker.id": optionalText(
    "Name of this worker. Default: the one stored in its cache directories, or else that of its host (docs/reference/machines.md).",
  ),
  "worker.masters": masters(["localhost:7070"], "RPC addresses of all masters."),
  "worker.place": place("local/local/local/localhost", "Location of this worker: `cloud/region/zone/host`."),
  "worker.labels": labels(
    "Labels by which this worker can be selected, with the syntax of Kubernetes labels: `{ gpu: h100, pool: batch }`.",
  ),
  "worker.node": optionalText(
    "Name of the Kubernetes Node on which this worker runs. The worker takes its id, location and labels from that Node. `worker.place` supplies the parts of the location that the Node lacks.",
  ),
  "worker.dirs": directories(
    [{ path: "/var/lib/headpond/cache" }],
    "Cache directories, each with a path and a capacity. With worker.files: ready, a load prefers one of them, so stripe several drives as RAID 0. Without a capacity, a directory takes a share of the free space.",
  ),
  "worker.reserve": optionalSpace(
    "Space that the cache leaves free on each file system, as a size or a percentage: `20%`. On Kubernetes it must exceed the kubelet's eviction thresholds. Default: 10 %, at most 4 GiB.",
  ),
  "worker.data": address("0.0.0.0:7080", "Listen address of the data port (HTTP ranges and framed RPC)."),
  "worker.http": address("0.0.0.0:7081", "Listen address for health checks and metrics."),
  "worker.advertise": optionalText(
    "Host name or address by which others reach this worker. Default: the host of `worker.data`, or 127.0.0.1 if that is a wildcard.",
  ),
  "worker.cards": names(
    [],
    "Host names or addresses of this machine's additional network interfaces (NICs). Transfers use all of them in parallel.",
  ),
  "worker.originConcurrency": integerOrAuto(
    1,
    1024,
    "Maximum concurrent reads from each under store. While prefetches have them all, starts get as many again, and readers up to 8 more. Loads start with fewer, and add more while throughput rises. `auto`: one per 128 MiB of memory, or 8 per I/O thread if that is more, from 32 to 512. A mount's `requestsMax` also applies.",
  ),
  "worker.peerConcurrency": integerOrAuto(
    1,
    1024,
    "Maximum concurrent reads from other workers. `auto`: 12 per I/O thread, from 32 to 192.",
  ),
  "worker.loads": choice(
    "claims",
    ["claims", "owners"],
    "Distribution strategy for loads. `claims`: faster workers fetch more blocks and pass them round a ring. `owners`: each block comes from its owner (docs/internals/distribution.md).",
  ),
  "worker.digests": choice(
    "shared",
    ["shared", "local"],
    "Which workers compute a file's SHA-256 or CRC-64. `shared`: one worker per region, and the others compare their block checksums with it. `local`: this worker computes every digest itself (docs/internals/worker.md).",
  ),
  "worker.verifyReads": choice(
    "recent",
    ["recent", "always"],
    "When a cached block is compared with its checksum. `recent`: before it is served, unless this worker did so in the last 24 hours and its file is unchanged. `always`: on every read from disk and for every lease, without sendfile and FUSE passthrough (docs/internals/worker.md).",
  ),
  "worker.bufferedWrites": choice(
    "auto",
    ["auto", "off"],
    "With `auto`, fetched blocks go to the page cache while memory is available, and are synced in the background. With `off`, or with `worker.readAhead: off`, they are written with direct I/O, and READY waits for the disk.",
  ),
  "worker.readAhead": choice(
    "auto",
    ["auto", "off"],
    "With `auto`, the worker reads each loaded or leased file into the page cache while memory is available, so that an engine's first read does not wait for the disk.",
  ),
  "worker.files": choice(
    "off",
    ["off", "ready"],
    "With `ready`, the worker exports each READY model as an ordinary directory, `files/org/name` in its cache directory (docs/guides/serving-models.md). The default of `headpond up` is `ready`.",
  ),
  "worker.threads": integerOrAuto(
    0,
    256,
    "Maximum number of I/O threads, which receive, hash, write, encrypt and send blocks. Each takes about 25 MB. Those that the node's links can keep busy start with the worker, and the others on demand. `auto`: three quarters of the CPUs, rounded up; at most 96, and at most one per 150 MiB of the memory limit. With 0, the main thread does this work.",
  ),
  "worker.peerRate": optionalSize(
    "Limit on block traffic between this worker and other workers, in bytes per second and for each direction, such as `2GB`. Default: no limit.",
  ),
  "worker.encoding": choice(
    "auto",
    ["auto", "off"],
    "With `auto`, blocks cross priced or slow links between regions and clusters compressed, or as deltas (docs/formats/encoded-blocks.md). With `off`, this worker sends and receives only plain blocks.",
  ),
  "worker.fillBuffers": size(
    "96MiB",
    "Memory for blocks that are arriving or have just arrived. Needs at least 4 MiB for each read with a reserved buffer: 23 reads, or fewer at lower concurrency limits.",
  ),
  "worker.writeBehind": optionalSize(
    "Additional memory for blocks that have been served but not yet written to a slow disk. Allocated on demand and released afterwards. Default: 1/16 of the container's or machine's memory, at most 4 GiB.",
  ),
  "gateways.s3": optionalAddress("Listen address of the S3 gateway (docs/reference/s3-api.md)."),
  "gateways.s3Keys": secrets(
    "Secret access keys by key id: `{ AKEXAMPLE: secret }`. If none is set, a gateway on loopback accepts the key `headpond` with the secret `headpond`.",
  ),
  "gateways.s3KeysFile": optionalText("File with additional access keys, one `id:secret` per line."),
  "gateways.s3Anonymous": choice("none", ["none", "read", "write"], "Permissions of S3 clients without a key."),
  "gateways.s3UploadRoom": size(
    "256GiB",
    "Disk space for incomplete multipart uploads, in `uploads` under the first of `worker.dirs`.",
  ),
  "gateways.s3Root": text("/", "Directory whose subdirectories are the buckets."),
  "gateways.s3Domain": text(
    "localhost",
    "Domain for virtual-hosted-style requests (`BUCKET.domain`). Path-style requests always work.",
  ),
  "gateways.hf": optionalAddress("Listen address of the Hugging Face Hub mirror."),
  "gateways.files": optionalAddress("Listen address of the plain HTTP file gateway."),
  "gateways.hubRoot": text(
    "/models",
    "Directory whose `org/name` subdirectories are served as Hub models. Must be the same on all masters and workers.",
  ),
  "hub.endpoint": endpointOrOff(
    "https://huggingface.co",
    "Upstream from which the Hub mirror fetches repositories that are not mounted. With `off`, it serves only mounted ones. Set it on masters and workers.",
  ),
  "hub.tokenFile": optionalText(
    "File with the cluster's Hub token, at the same path on all masters and workers. It raises the rate limits, and lets policies and administrators load gated models. Other callers need their own `HF_TOKEN`.",
  ),
  "hub.allow": names(
    ["*/*", "*"],
    "Repositories that the mirror may fetch on demand, e.g. `acme/*` or `acme/tiny`. Case-insensitive. On the masters, an entry that spells out one of the cluster's own organizations lets its missing names mean the Hub.",
  ),
  "hub.deny": names([], "Repositories that the mirror never fetches, even if `hub.allow` matches them."),
  "hub.path": text("/hub", "Directory at which the mirror mounts the Hub on first use."),
  "artifacts.path": text(
    "/artifacts",
    "Directory for compile caches (docs/reference/compile-caches.md). Must be below a writable mount.",
  ),
  "artifacts.keepUnused": duration(
    "30d",
    "The compile caches that pods and `headpond run` save are deleted this long after their last use. 0s keeps them.",
  ),
  "access.requestsPerSecond": integer(
    0,
    0,
    1_000_000,
    "Request rate limit per caller, at each master and at each worker's gateways, while access control is on. Bursts may be five times as large. 0 disables the limit.",
  ),
  "access.tokenFile": optionalText(
    "File with a secret shared by all masters and workers. They authenticate each other with it if access control is on and they have no certificates.",
  ),
  "access.initialTokenFile": optionalText(
    "File with a token for the first administrator. With it, masters turn access control on before they serve any client, and refuse `access off` (docs/reference/access-control.md).",
  ),
  "access.grants": grants(
    "Grants that the leader keeps in place: `[{ to: group:research, right: read, path: /models }]`. Removing one from the list revokes it. Must be the same on all masters.",
  ),
  "access.quotas": quotas(
    'The cache space that each team may protect on a worker: `{ "*": 50%, chat: 2TiB, "user:alice": unlimited }` (docs/operations/teams.md). Must be the same on all masters.',
  ),
  "access.serviceAccounts": choice(
    "off",
    ["off", "on"],
    "Whether masters that run in Kubernetes accept the tokens of that cluster's service accounts, with the audience `headpond` and the prefix `pod:`.",
  ),
  "access.issuers": issuers(
    "External token (JWT) issuers that masters trust while access control is on: OpenID Connect for people, Kubernetes for pods (docs/reference/access-control.md).",
  ),
  "declared.file": optionalText(
    "YAML file with mounts, grants, quotas and budgets that the leader keeps in place. Changes apply without a restart (docs/operations/declared-state.md). Must be the same on all masters.",
  ),
  "bootstrap.record": optionalText(
    "With `--auto-join` on Kubernetes: the ConfigMap in which masters record that their cluster exists. If they all lose their disks, they then wait for a restore, a new invitation or a new id in `bootstrap.idFile`.",
  ),
  "bootstrap.idFile": optionalText(
    "File with an id. One that `bootstrap.record` does not have yet lets empty masters start a new, empty cluster.",
  ),
  "site.invitation": optionalSecret(
    "An invitation from `headpond sites invite`, which makes this cluster a site (docs/guides/sites.md). It is used once, and can stay.",
  ),
  "site.invitationFile": optionalText(
    "File with the invitation, instead of `site.invitation`. It is read again when it changes.",
  ),
  "sites.address": optionalText(
    "At a home cluster: the `host:port` that invitations name. It leads to the data port of one or more workers.",
  ),
  "audit.dir": optionalText(
    "Directory of the audit log. Default: `audit` in `master.dir` or in the first of `worker.dirs` (docs/operations/security.md).",
  ),
  "audit.size": size(
    "64MiB",
    "Maximum size of the audit log of each master and worker. The oldest entries are deleted first.",
  ),
  "tls.mode": optionalChoice(
    ["off", "accept", "require"],
    "TLS on all ports of masters and workers (docs/operations/tls.md). `accept` also allows plain text, for a rolling change. Default: `require` if a certificate is set or the node has used one before, else `off`.",
  ),
  "tls.ca": optionalText(
    "File with the CA certificates (PEM) that verify masters and workers. A client needs only this and a token.",
  ),
  "tls.certificate": optionalText(
    "File with this master's or worker's certificate (PEM), followed by its chain. Reloaded without a restart.",
  ),
  "tls.key": optionalText("File with the private key (PEM) of `tls.certificate`."),
  "tls.caKey": optionalText(
    "File with the CA's private key (PEM), with which a master renews the certificates of joined nodes. Default: `ca.key` beside `tls.ca`, if it exists.",
  ),
  "tls.serverName": optionalText(
    "A name shared by the certificates of all masters and workers, so that they need not list host names.",
  ),
  "tls.blocksInZone": choice(
    "encrypted",
    ["encrypted", "plain"],
    "`plain`: workers of one zone that both have this value exchange file contents without encryption, which saves CPU time. Anyone on that network can then read and change them (docs/reference/tls.md).",
  ),
  "log.level": choice("info", ["debug", "info", "warn", "error"], "Minimum severity of logged messages."),
  "log.slowOperation": duration(
    "10s",
    "A read or load is logged as slow, with its causes and trace id, if it has waited this long in total.",
  ),
} as const satisfies Record<string, Setting<unknown>>;

export type SettingKey = keyof typeof settings;
export type Config = { readonly [K in SettingKey]: (typeof settings)[K] extends Setting<infer T> ? T : never };

/** A valid value of a setting, parsed or as written, without its secrets. Any setting may hold a URL or PEM text. */
export function shownSetting(key: SettingKey, value: unknown): unknown {
  const { shown }: Setting<unknown> = settings[key];
  if (value === undefined) return undefined;
  return JSON.parse(JSON.stringify(shown?.(value) ?? value), (_name, item: unknown) =>
    typeof item === "string" ? withoutCredentials(item) : item,
  );
}

/** The secret values among the settings, for removing them from other texts. */
export function secretsOf(config: Config): string[] {
  const options = Object.entries(config["journal.zookeeper.storeOptions"]);
  return [
    ...Object.values(config["gateways.s3Keys"]),
    ...(config["site.invitation"] === undefined ? [] : [config["site.invitation"]]),
    ...options.filter(([name, value]) => isSecretStoreOption(name, value)).map(([, value]) => value),
  ];
}

/** `journal.checkpointEvery` → `HEADPOND_JOURNAL_CHECKPOINT_EVERY`. */
export function environmentName(key: string): string {
  return `HEADPOND_${key
    .replaceAll(".", "_")
    .replace(/([a-z0-9])([A-Z])/g, "$1_$2")
    .toUpperCase()}`;
}
