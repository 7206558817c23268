/**
 * `certs`: a CA and certificates for clusters without their own PKI. Keys are readable only by their owner. Reissuing a
 * certificate replaces its files, and running nodes reload them automatically.
 */

import { randomBytes, type X509Certificate } from "node:crypto";
import { existsSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import { shell } from "../../base/shell.ts";
import { certificatesIn, holderOf } from "../../io/tls/certificates.ts";
import { daysLeft, isOverdue } from "../../io/tls/expiry.ts";
import { readAuthority, readText, writePair } from "../../server/certificate-files.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { namesOfThisMachine, ownNames } from "../core/machine-names.ts";
import { addInvite } from "./certs-invite.ts";
import { certificateDays, parseDays, parseRole } from "./certs-options.ts";
import { addRevoke } from "./certs-revoke.ts";

const directoryDefault = "certs";
const authorityDays = 3650;
const cluster = { isCluster: true };

export function addCerts({ program, signal }: Commands): void {
  const certs = program
    .command("certs")
    .description("Create a CA, and issue and revoke TLS certificates for the cluster");
  leaf(certs, "init", "Create a certificate authority (CA)", "headpond certs init --dir certs", {
    ...cluster,
    details:
      "Writes ca.pem and ca.key. A master that has ca.key renews the certificates of joined nodes. Never copy it to a worker.",
  })
    .option("--dir <directory>", "Directory for the CA files", directoryDefault)
    .option("--days <count>", "Validity in days", String(authorityDays))
    .run(signal, async (context, flags) => {
      const directory = String(flags["dir"]);
      const days = parseDays(flags["days"]);
      const ca = join(directory, "ca.pem");
      const key = join(directory, "ca.key");
      for (const path of [ca, key]) {
        if (existsSync(path)) {
          throw new HeadpondError(
            "already-exists",
            `${path} already exists, and the certificates that it issued depend on it. Choose another --dir for a new CA`,
          );
        }
      }
      const { makeAuthority } = await import("../../io/tls/authority.ts");
      const name = `headpond authority ${randomBytes(4).toString("hex")}`;
      const made = await makeAuthority(name, context.clock.wallMs(), days);
      mkdirSync(directory, { recursive: true, mode: 0o700 });
      writeFileSync(key, made.key, { mode: 0o600, flag: "wx", flush: true });
      writeFileSync(ca, made.certificate, { flag: "wx", flush: true });
      context.output.result({ ca, key, name }, () => {
        context.output.facts([
          [ca, "its certificate, for every machine of the cluster"],
          [key, "its key, which can issue access to the cluster. Keep it off the workers, and a copy in a safe place"],
        ]);
        context.output.line(
          `next, for each machine: ${shell`headpond certs issue NAME --dir ${directory}`} (add --role worker for a worker)`,
        );
      });
    });
  leaf(certs, "issue", "Issue a certificate for a machine", "headpond certs issue gpu-17.internal 10.0.0.17", {
    ...cluster,
    details: "Replaces an existing certificate of that name. Running masters and workers reload it without a restart.",
  })
    .argument("[names...]", "Host names and IP addresses (default: those of this machine)")
    .option("--dir <directory>", "Directory of the CA, and for the new files", directoryDefault)
    .option(
      "--role <role>",
      "master (full access), worker (no administration) or client (default: that of the replaced certificate, else master)",
    )
    .option("--client", "Same as --role client. People and programs need none: give them ca.pem and a token")
    .option("--days <count>", "Validity in days", String(certificateDays))
    .run(signal, async (context, flags, given: readonly string[]) => issueFiles(context, flags, given));
  addInvite(certs, signal);
  addRevoke(certs, signal);
  leaf(certs, "ls", "List certificates and their expiry dates", "headpond certs ls", {
    ...cluster,
    details: "Exits with code 1 if one has expired.",
  })
    .argument("[files...]", "Certificate files (default: those in --dir and in the configuration)")
    .option("--dir <directory>", "Directory to list", directoryDefault)
    .run(signal, async (context, flags, files: readonly string[]) => {
      const nowMs = context.clock.wallMs();
      const paths = files.length > 0 ? files : knownFiles(context, String(flags["dir"]));
      const rows = paths.flatMap((file) =>
        certificatesIn(file, readText(file)).map((certificate) => describe(file, certificate, nowMs)),
      );
      context.output.list(rows, [
        { title: "FILE", value: (row) => row.file },
        { title: "FOR", value: (row) => row.use },
        { title: "NAMES", value: (row) => row.names.join(" ") },
        { title: "UNTIL", value: (row) => row.expires.slice(0, 10) },
        { title: "DAYS", value: (row) => String(row.days), align: "right" },
        { title: "STATE", value: (row) => context.output.state(row.state) },
      ]);
      return rows.some(({ state }) => state === "expired") ? 1 : 0;
    });
}

async function issueFiles(
  context: Context,
  flags: Readonly<Record<string, unknown>>,
  given: readonly string[],
): Promise<number> {
  const directory = String(flags["dir"]);
  const days = parseDays(flags["days"]);
  const named =
    parseRole(flags["role"], ["master", "worker", "client"]) ?? (flags["client"] === true ? "client" : undefined);
  if (flags["client"] === true && named !== "client")
    throw new HeadpondError("invalid", `--client contradicts --role ${named}`);
  if (named === "client" && given.length === 0)
    throw new HeadpondError("invalid", "--client needs a name: that of the user or program");
  const wanted = given.length > 0 ? given : namesOfThisMachine();
  const [first = ""] = [...wanted, ...ownNames];
  // File systems may ignore case.
  if (first.toLowerCase() === "ca") {
    throw new HeadpondError("invalid", `a certificate named ${first} would overwrite the CA's files: use another name`);
  }
  const ca = join(directory, "ca.pem");
  const authority = readAuthority(directory);
  const { issue } = await import("../../io/tls/authority.ts");
  const at = join(directory, first.replaceAll("*", "_").replaceAll(":", "-"));
  const certificate = `${at}.pem`;
  const key = `${at}.key`;
  const role = named ?? roleIn(certificate);
  const names = role === "client" ? wanted : [...new Set([...wanted, ...ownNames])];
  const issued = await issue(authority, { names, use: role, nowMs: context.clock.wallMs(), days });
  writePair({ certificate, key }, issued);
  const [known] = certificatesIn(certificate, issued.certificate);
  const expires = known?.validToDate.toISOString() ?? "";
  const use: Row["use"] = role === "master" ? "part" : role;
  context.output.result({ ca, certificate, key, names, use, expires }, () => {
    context.output.line(`${certificate}, ${key}: for ${names.join(", ")}, as a ${role}, until ${expires.slice(0, 10)}`);
    context.output.line("in the configuration, with the paths that the files have there:");
    const section = { ca, certificate, key };
    const settings = Object.entries(section).map(([name, path]) => `${name}: ${resolve(path)}`);
    context.output.line(`tls: { ${settings.join(", ")} }`);
  });
  return 0;
}

/** A renewal must not give a worker or a client the access of a master. */
function roleIn(file: string): "master" | "worker" | "client" {
  const [present] = existsSync(file) ? certificatesIn(file, readText(file)) : [];
  const use = present && describe(file, present, 0).use;
  return use === "worker" || use === "client" ? use : "master";
}

type Row = {
  readonly file: string;
  /** `part` is the released name for a master. */
  readonly use: "authority" | "part" | "worker" | "client" | "server";
  readonly names: readonly string[];
  readonly expires: string;
  readonly days: number;
  readonly state: "ok" | "renew" | "expired";
};

function describe(file: string, certificate: X509Certificate, nowMs: number): Row {
  const { ca, subject, subjectAltName, validToDate, keyUsage: uses } = certificate;
  const isServer = uses === undefined || uses.includes("1.3.6.1.5.5.7.3.1");
  const isClient = uses === undefined || uses.includes("1.3.6.1.5.5.7.3.2");
  const names = subjectAltName?.split(", ").map((name) => name.replace(/^(DNS|IP Address):/, ""));
  const isExpired = validToDate.getTime() <= nowMs;
  return {
    file,
    use: ca
      ? "authority"
      : isServer && isClient
        ? (holderOf(certificate).limitedTo ?? "part")
        : isServer
          ? "server"
          : "client",
    names: names ?? [/^CN=(.*)$/m.exec(subject)?.[1] ?? subject],
    expires: validToDate.toISOString(),
    days: daysLeft(certificate, nowMs),
    state: isExpired ? "expired" : isOverdue(certificate, nowMs) ? "renew" : "ok",
  };
}

function knownFiles(context: Context, directory: string): string[] {
  const { config } = context.loadConfig();
  const configured = [config["tls.ca"], config["tls.certificate"]].filter((path) => path !== undefined);
  const present = existsSync(directory) ? readdirSync(directory).filter((name) => name.endsWith(".pem")) : [];
  const paths = [...configured, ...present.map((name) => join(directory, name))];
  const unique = [...new Map(paths.map((path) => [resolve(path), path])).values()];
  if (unique.length > 0) return unique;
  throw new HeadpondError("not-found", `no certificates in ${directory}, and none in the configuration: name files`);
}
