/** A real OCI registry on loopback (Debian's `docker-registry`), and `oras` and `buildah` to push to it. */

import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { findCondaProgram } from "./conda-program.ts";
import { findGoProgram } from "./go-program.ts";
import { startServerProgram } from "./server-program.ts";

type RegistryPrograms = { readonly registry: string; readonly oras: string; readonly buildah: string };

export type OciRegistry = {
  /** `host:port`. */
  readonly host: string;
  /** Pushes these entries of a directory to `REPOSITORY:TAG`. */
  readonly push: (name: string, directory: string, entries: readonly string[]) => Promise<void>;
  /** Builds the Containerfile of a directory, and pushes the image to `REPOSITORY:TAG`. */
  readonly build: (name: string, directory: string) => Promise<void>;
  readonly close: () => Promise<void>;
};

export async function findRegistryPrograms(): Promise<RegistryPrograms | { readonly missing: string }> {
  const oras = await findCondaProgram("oras", "oras=1.2.3");
  if ("missing" in oras) return oras;
  const buildah = await findGoProgram("buildah");
  if ("missing" in buildah) return buildah;
  const registry = await findGoProgram("docker-registry");
  return "missing" in registry ? registry : { registry: registry.binary, oras: oras.binary, buildah: buildah.binary };
}

export async function startOciRegistry({ registry, oras, buildah }: RegistryPrograms): Promise<OciRegistry> {
  const server = await startServerProgram(registry, (port, directory) => {
    const config = [
      "version: 0.1",
      "log: { level: error }",
      `storage: { filesystem: { rootdirectory: ${JSON.stringify(join(directory, "data"))} } }`,
      `http: { addr: "127.0.0.1:${port}" }`,
    ];
    writeFileSync(join(directory, "config.yml"), `${config.join("\n")}\n`);
    return { args: ["serve", join(directory, "config.yml")] };
  });
  const host = `127.0.0.1:${server.port}`;
  return {
    host,
    push: async (name, directory, entries) => {
      // An empty home hides the developer's own logins.
      const options = { cwd: directory, env: { HOME: server.directory } };
      await promisify(execFile)(oras, ["push", "--plain-http", `${host}/${name}`, ...entries], options);
    },
    build: async (name, directory) => {
      const storage = [
        "--storage-driver=vfs",
        `--root=${server.directory}/images`,
        `--runroot=${server.directory}/run`,
      ];
      const options = { cwd: directory, env: { HOME: server.directory, PATH: process.env["PATH"] } };
      const run = (...args: string[]) => promisify(execFile)(buildah, [...storage, ...args], options);
      await run("build", "--isolation=chroot", "--pull-never", `--tag=localhost/${name}`, ".");
      await run(
        "push",
        "--tls-verify=false",
        "--compression-format=gzip",
        `localhost/${name}`,
        `docker://${host}/${name}`,
      );
    },
    close: server.close,
  };
}
