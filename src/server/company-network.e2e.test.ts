/** A cluster in a network namespace whose only address besides loopback is IPv6, with a proxy in its environment. */

import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { promisify } from "node:util";
import { headpondBin } from "../testing/processes/role-process.ts";

/** Everything in the namespace ends with its first process. */
const namespaces = ["--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
const addInterface = "ip link add eth0 type veth peer name eth1";
const canRun = spawnSync("unshare", [
  ...namespaces,
  "sh",
  "-c",
  `${addInterface} && curl -V && ip address add fd00::7 dev lo`,
]);
const skip = canRun.status !== 0 && "needs network namespaces with IPv6, iproute2 and curl";

/** Logs the URL of each request. */
const proxy = `
  require("node:http").createServer(({ url }, response) => response.end(void console.log(url))).listen(3128, "fd00::7")`;

const script = `
  set -eu
  headpond() { "$NODE" "$HEADPOND" "$@"; }
  await() { until grep -q "$1" "$2"; do sleep 0.1; done; }
  ${addInterface}
  for link in lo eth0 eth1; do ip link set $link up; done
  ip address add fd00::7/64 dev eth0 nodad
  mkdir -p store/acme && echo weights >store/acme/file
  export HTTP_PROXY='http://[fd00::7]:3128' HEADPOND_MASTERS='[fd00::7]:7070'
  "$NODE" -e "$PROXY" >proxy.log &

  export HEADPOND_MASTER_DIR=$PWD/master
  headpond format >&2
  headpond master >master.log &
  await ^ready master.log
  headpond worker --set worker.advertise=fd00::7 --set worker.dirs=$PWD/cache=64MiB --set hub.endpoint=off \\
    --set gateways.files=0.0.0.0:7084 >worker.log &
  await ^ready worker.log

  headpond secrets rotate >&2
  headpond hooks add out receiver --url http://receiver.corp.test/events --on ready >&2
  headpond mount /models file://$PWD/store >&2
  headpond fs cat /models/acme/file
  curl -fsSgL --noproxy '*' 'http://[fd00::7]:7084/models/acme/file'
  curl -fsSg --noproxy '*' -o /dev/null 'http://[fd00::7]:7071/healthz'
  headpond hooks test receiver >&2
  sort -u proxy.log
`;

test("an IPv6-only cluster serves files, and only its webhook goes through the proxy", { skip }, async (t) => {
  const directory = await mkdtemp(`${tmpdir()}/headpond-network-`);
  t.after(() => rm(directory, { recursive: true, force: true }));
  const env = {
    PATH: process.env["PATH"],
    HOME: directory,
    HEADPOND_CLUSTER_OPEN: "true",
    NODE: process.execPath,
    HEADPOND: headpondBin,
    PROXY: proxy,
  };
  const options = { cwd: directory, env, timeout: 180_000, killSignal: "SIGKILL" } as const;
  const { stdout } = await promisify(execFile)("unshare", [...namespaces, "bash", "-c", script], options);
  assert.equal(stdout, "weights\nweights\nhttp://receiver.corp.test/events\n");
});
