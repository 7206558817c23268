/**
 * Debian packages that tests and benchmarks use. As root the scripts install them; otherwise they print the command.
 * `HEADPOND_APT=off` makes them print it as root too. The product needs none of them.
 */

import { spawn, spawnSync } from "node:child_process";
import { accessSync, constants, existsSync, readFileSync } from "node:fs";
import { homedir } from "node:os";
import { delimiter, join } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

/** `gates` lists the gates that use the program, or `release` if only the release check does. */
const programs = [
  {
    package: "nginx-light",
    program: "nginx",
    purpose: "a web server to mount, and the peer of the bulk read benchmark",
    gates: ["bench", "integration"],
  },
  { package: "tinyproxy-bin", program: "tinyproxy", purpose: "a forward proxy", gates: ["integration"] },
  { package: "etcd-server", program: "etcd", purpose: "the peer of the metadata benchmarks", gates: ["bench"] },
  {
    package: "zookeeper",
    program: "/usr/share/java/zookeeper.jar",
    purpose: "elects masters over a shared store; a peer of the benchmarks",
    gates: ["bench", "integration", "e2e", "system", "kubernetes"],
  },
  {
    package: "iproute2",
    program: "ip",
    purpose: "masters in network namespaces",
    gates: ["e2e", "system", "soak", "bench", "kubernetes"],
  },
  {
    package: "nftables",
    program: "nft",
    purpose: "networks that are cut",
    gates: ["e2e", "system", "soak", "bench", "kubernetes"],
  },
  { package: "buildah", program: "buildah", purpose: "builds container images", gates: ["system", "kubernetes"] },
  { package: "debootstrap", program: "debootstrap", purpose: "the base of that image", gates: ["kubernetes"] },
  { package: "openssl", program: "openssl", purpose: "the test cluster's certificates", gates: ["kubernetes"] },
  {
    package: "curl",
    program: "curl",
    purpose: "copies compared by what is served",
    gates: ["e2e", "system", "soak", "bench"],
  },
  { package: "fuse3", program: "fusermount3", purpose: "FUSE mounts without root", gates: ["system", "bench"] },
  { package: "e2fsprogs", program: "mkfs.ext4", purpose: "drives that lose power", gates: ["system"] },
  { package: "xfsprogs", program: "mkfs.xfs", purpose: "drives that lose power", gates: ["release"] },
  { package: "systemd", program: "systemd-analyze", purpose: "checks the manual's units", gates: ["system"] },
  { package: "rsync", program: "rsync", purpose: "writes to a FUSE mount", gates: ["system"] },
  { package: "docker-registry", program: "docker-registry", purpose: "an OCI registry to mount", gates: ["system"] },
  { package: "fio", program: "fio", purpose: "verified writes to a FUSE mount", gates: ["system"] },
  { package: cargoPackage(), program: "cargo", purpose: "builds fsx and pjdfstest", gates: ["release"] },
  { package: "libacl1-dev", program: "/usr/include/sys/acl.h", purpose: "a library of pjdfstest", gates: ["release"] },
  { package: "skopeo", program: "skopeo", purpose: "the peer of the image benchmark", gates: ["bench"] },
  { package: "iperf3", program: "iperf3", purpose: "the limit of the bulk read benchmark", gates: ["bench"] },
  { package: "chromium", program: "chromium", purpose: "the console in a browser", gates: ["browser"] },
  { package: "prometheus", program: "promtool", purpose: "alert rules and dashboards", gates: ["system"] },
  { package: "faketime", program: "faketime", purpose: "wall clocks that jump", gates: ["e2e", "system", "soak"] },
  {
    package: "python3-venv",
    program: "python3",
    purpose: "stock clients of Hub and S3",
    gates: ["system", "soak", "bench"],
  },
];

/** Programs of the gates that are not installed. */
export function missingPrograms(gates) {
  const kinds = gates.includes("compatibility") ? [...gates, "e2e"] : gates;
  return programs.filter((entry) => entry.gates.some((gate) => kinds.includes(gate)) && !isInstalled(entry));
}

/**
 * Installs the programs of these gates as root, or prints the command. Returns the programs that are still missing.
 */
export async function installPrograms(gates) {
  const missing = missingPrograms(gates);
  if (missing.length === 0) return [];
  const names = missing.map((entry) => entry.package);
  const command = `apt-get install --yes --no-install-recommends ${names.join(" ")}`;
  if (process.env.HEADPOND_APT === "off" || process.getuid?.() !== 0 || findProgram("apt-get") === undefined) {
    console.error(
      `some tests and benchmarks need programs that are not installed. On Debian or Ubuntu: sudo ${command}`,
    );
    return missing;
  }
  console.error(`installing ${names.join(", ")}`);
  const environment = { ...process.env, DEBIAN_FRONTEND: "noninteractive" };
  await aptGet(["update", "-qq"], environment);
  // Packages that start a service on installation are told not to: tests start their own, on their own ports.
  await aptGet(["install", "--yes", "-qq", "--no-install-recommends", ...names], {
    ...environment,
    RUNLEVEL: "1",
    SYSTEMD_OFFLINE: "1",
  });
  return missingPrograms(gates);
}

/** Waits for the installation of another test run. Ignores the exit status: the caller checks what is missing afterwards. */
function aptGet(args, env) {
  return new Promise((resolve) => {
    const child = spawn("flock", [fileURLToPath(import.meta.url), "apt-get", ...args], {
      stdio: ["ignore", "ignore", "inherit"],
      env,
    });
    child.once("error", resolve);
    child.once("close", resolve);
  });
}

/** The `cargo` of Debian 12 is too old for the test suites, and later releases have no `cargo-web`. */
function cargoPackage() {
  const file = "/etc/debian_version";
  return existsSync(file) && readFileSync(file, "utf8").startsWith("12.") ? "cargo-web" : "cargo";
}

function isInstalled({ package: name, program }) {
  if (name !== "python3-venv") return findProgram(program) !== undefined;
  // The interpreter alone cannot make an environment.
  return spawnSync("python3", ["-c", "import venv, ensurepip"], { stdio: "ignore" }).status === 0;
}

function findProgram(name) {
  if (name.startsWith("/")) return existsSync(name) ? name : undefined;
  for (const directory of [
    ...(process.env.PATH ?? "").split(delimiter),
    "/usr/sbin",
    "/sbin",
    join(homedir(), ".cargo/bin"),
  ]) {
    try {
      accessSync(join(directory, name), constants.X_OK);
      return join(directory, name);
    } catch {
      // Not here.
    }
  }
  return undefined;
}

if (import.meta.url === pathToFileURL(process.argv[1] ?? "").href) {
  const gates = process.argv.slice(2);
  const missing = await installPrograms(
    gates.length > 0 ? gates : ["bench", "integration", "e2e", "system", "release"],
  );
  for (const entry of missing) console.log(`missing: ${entry.package}, ${entry.purpose}`);
  process.exit(missing.length > 0 ? 1 : 0);
}
