/** Runs tinyproxy. It has its own hosts file, so the names that it serves cannot be reached without it. */

import { spawnSync } from "node:child_process";
import fs from "node:fs";
import { type RunningServer, startServerProgram } from "./server-program.ts";

/** A reason to skip, or false. */
export function whyNoProxy(): string | false {
  if (spawnSync("tinyproxy", ["-v"]).status !== 0) return "tinyproxy is not installed";
  return spawnSync("unshare", ["-rm", "true"]).status !== 0 && "mount namespaces are not available";
}

/** The proxy resolves `hosts` to 127.0.0.1, refuses all other hosts, and requires the login. */
export function startForwardProxy(hosts: readonly string[], user: string, password: string): Promise<RunningServer> {
  return startServerProgram("unshare", (port, directory) => {
    const settings = [
      ...[`Port ${port}`, "Listen 127.0.0.1", `BasicAuth ${user} ${password}`, "LogLevel Critical"],
      ...[`Filter "${directory}/allowed"`, "FilterDefaultDeny Yes"],
    ];
    fs.writeFileSync(`${directory}/settings`, `${settings.join("\n")}\n`);
    fs.writeFileSync(`${directory}/allowed`, hosts.map((host) => `^${host}$\n`).join(""));
    fs.writeFileSync(`${directory}/hosts`, `127.0.0.1 ${hosts.join(" ")}\n`);
    const script = 'mount --bind "$0/hosts" /etc/hosts && exec tinyproxy -d -c "$0/settings"';
    return { args: ["-rm", "sh", "-c", script, directory] };
  });
}
