/**
 * Machines on which a page of the manual runs unchanged. Each has its own network, host name, users, `/etc`, `/var/lib`,
 * `/mnt` and `/tmp`, and the installed package. All share `/mnt/shared`. Inside `runInNamespaces` only.
 *
 * No systemd runs here. `systemctl` is a stand-in that checks a unit with `systemd-analyze`, and follows its `[Service]`
 * section. It refuses a key that it does not know.
 */

import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { parseEnv } from "node:util";
import { HostNetwork } from "./network-namespaces.ts";

export type Running = {
  readonly child: ChildProcess;
  /** Its stdout and stderr so far. */
  readonly output: () => string;
  /** Resolves with the output, and rejects unless it exits with 0. */
  readonly done: Promise<string>;
};

type Variables = Readonly<Record<string, string | undefined>>;

/** The ordinary user of every machine. */
export const person = "alice";
const serviceKeys =
  /^(Type|User|StateDirectory|Environment|EnvironmentFile|ExecStartPre|ExecStart|Restart|RestartSec)$/;
/** `/tmp` is last, because the machine's directory may be below it. */
const setUp = `
  hostname "$1"
  mount --bind "$2" usr/local/bin/node
  mount --bind "$3" usr/local/lib/headpond
  mount --bind ../shared mnt/shared
  for each in usr/local etc var/lib mnt home tmp; do mount --no-canonicalize --no-mtab --rbind $each /$each; done
  echo ready
  exec sleep infinity`;

export class Machine {
  readonly name: string;
  readonly #root: string;
  readonly #pid: string;
  readonly #services = new Map<string, Running>();

  private constructor(name: string, root: string, pid: number | undefined) {
    this.name = name;
    this.#root = root;
    this.#pid = String(pid);
  }

  /** `installed` is the directory of the installed package. */
  static async create(names: readonly string[], directory: string, installed: string): Promise<Machine[]> {
    const network = HostNetwork.create(names);
    const hosts = ["127.0.0.1 localhost", ...names.map((name) => `${network.address(name)} ${name}`), ""].join("\n");
    mkdirSync(join(directory, "shared"), { recursive: true });
    return Promise.all(
      names.map(async (name) => {
        const root = join(directory, name);
        layOut(root, hosts);
        const words = ["unshare", "--mount", "--uts", "sh", "-ec", setUp, "sh", name, process.execPath, installed];
        const holder = launch([...network.prefix(name), ...words], { cwd: root, env: process.env });
        await Promise.race([once(holder.child.stdout ?? holder.child, "data"), holder.done]);
        return new Machine(name, root, holder.child.pid);
      }),
    );
  }

  /** What its services have logged. */
  get log(): string {
    return [...this.#services].map(([unit, { output }]) => `== ${this.name} ${unit}\n${output()}`).join("\n");
  }

  write(path: string, text: string): void {
    writeFileSync(join(this.#root, path), text);
  }

  /** Runs a command line in the user's home directory. */
  shell(line: string, user = "root", variables: Variables = {}): Running {
    return this.#exec(["bash", "-ec", `cd; ${line}`], user, variables);
  }

  async systemctl(line: string): Promise<void> {
    const [, verb, name = ""] = /^systemctl (enable --now|start|stop) (\S+)$/.exec(line) ?? assert.fail(line);
    const unit = name.includes(".") ? name : `${name}.service`;
    if (verb === "stop") {
      const service = this.#services.get(unit) ?? assert.fail(`${unit} does not run`);
      this.#services.delete(unit);
      service.child.kill();
      await service.done;
      return;
    }
    // It reports unknown keys without failing.
    assert.equal(await this.shell(`systemd-analyze verify --man=no /etc/systemd/system/${unit}`).done, "");
    if (unit.endsWith(".service")) await this.#start(unit);
  }

  async #start(unit: string): Promise<void> {
    const text = readFileSync(join(this.#root, "etc/systemd/system", unit), "utf8").replaceAll("%l", this.name);
    const section = /^\[Service\]\n([^[]*)/m.exec(text)?.[1] ?? "";
    const keys = new Map([...section.matchAll(/^(\w+)=(.*)$/gm)].map(([, key = "", value = ""]) => [key, value]));
    for (const key of keys.keys()) assert.match(key, serviceKeys);
    const [user = "root", file, state] = ["User", "EnvironmentFile", "StateDirectory"].map((key) => keys.get(key));
    const variables: Variables = {
      ...parseEnv(keys.get("Environment") ?? ""),
      ...(file && parseEnv(readFileSync(join(this.#root, file), "utf8"))),
      ...(state && { STATE_DIRECTORY: `/var/lib/${state}` }),
    };
    if (state !== undefined) await this.shell(`install -d -o ${user} -g ${user} /var/lib/${state}`).done;
    const exec = (line: string): Running => {
      const words = line.replace(/^\+/, "").split(" ");
      const expanded = words.map((word) => word.replace(/\$\{(\w+)\}/g, (_, name: string) => variables[name] ?? ""));
      return this.#exec(expanded, line.startsWith("+") ? "root" : user, variables);
    };
    const before = keys.get("ExecStartPre");
    if (before !== undefined) await exec(before).done;
    const service = exec(keys.get("ExecStart") ?? "");
    if (keys.get("Type") === "oneshot") return void (await service.done);
    this.#services.set(unit, service);
    service.done.catch((error: unknown) => {
      // Code 70 asks for a restart. After any other failure, the log stays for the test's report.
      if (service.child.exitCode !== 70 || keys.get("Restart") !== "always") return console.error(error);
      return this.#start(unit);
    });
  }

  #exec(words: readonly string[], user: string, variables: Variables): Running {
    const entry = readFileSync(join(this.#root, "etc/passwd"), "utf8").match(new RegExp(`^${user}:.*`, "m"));
    const [, , uid = "", gid = "", , home] = entry?.[0].split(":") ?? assert.fail(`${this.name} has no user ${user}`);
    const enter = ["nsenter", "--target", this.#pid, "--net", "--mount", "--uts"];
    const asUser = ["setpriv", "--reuid", uid, "--regid", gid, "--init-groups"];
    const env = { PATH: "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", HOME: home, NO_COLOR: "1", ...variables };
    return launch([...enter, ...asUser, ...words], { env });
  }
}

function layOut(root: string, hosts: string): void {
  const directories = ["etc/systemd/system", "var/lib", "mnt/shared", "mnt/nvme0", "usr/local/lib/headpond", "tmp"];
  for (const path of [...directories, "home/root", `home/${person}`]) mkdirSync(join(root, path), { recursive: true });
  const files = {
    "etc/hosts": hosts,
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\n",
    "etc/login.defs": "USERGROUPS_ENAB yes\n",
    "etc/passwd": `root:x:0:0::/home/root:/bin/sh\n${person}:x:1000:1000::/home/${person}:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n`,
    "etc/group": `root:x:0:\n${person}:x:1000:\nnobody:x:65534:\n`,
    "usr/local/bin/node": "",
  };
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text);
  }
  symlinkSync("../lib/headpond/bin/headpond", join(root, "usr/local/bin/headpond"));
  execFileSync("sh", ["-ec", `chmod 1777 tmp; chmod 700 home/*; chown 1000:1000 home/${person}`], { cwd: root });
}

function launch([program = "", ...words]: readonly string[], options: { cwd?: string; env: Variables }): Running {
  const child = spawn(program, words, { ...options, stdio: ["ignore", "pipe", "pipe"] });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk: Buffer) => (output += String(chunk)));
  const done = once(child, "close").then(([code]) => {
    assert.equal(code, 0, `${words.join(" ")}\n${output}`);
    return output;
  });
  return { child, output: () => output, done };
}
