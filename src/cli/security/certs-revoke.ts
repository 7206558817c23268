/** `certs revoke` and `certs revoked`. */

import { statSync } from "node:fs";
import type { Command } from "commander";
import type { Revocations, RevocationTarget } from "../../client/connect.ts";
import { certificatesIn } from "../../io/tls/certificates.ts";
import { readText } from "../../server/certificate-files.ts";
import { leaf } from "../core/command.ts";

export function addRevoke(certs: Command, signal: AbortSignal): void {
  leaf(certs, "revoke", "Make the cluster refuse a certificate", "headpond certs revoke --client alice", {
    details:
      "Masters and workers close its connections. This cannot be undone: a machine needs a new invitation, and a person a token.",
  })
    .argument(
      "<name>",
      "A worker or a removed master, a certificate file, or with --client the name in client certificates",
    )
    .option("--client", "Refuse all client certificates of this name")
    .run<[string]>(signal, async (context, flags, word) => {
      const target = flags["client"] === true && !isFile(word) ? { client: word } : targetOf(word);
      const outcome = await context.client().membership.revokeCertificate(target, { signal });
      context.output.result(outcome, () => {
        for (const entry of outcome.revoked) context.output.line(describeRevoked(entry));
      });
    });
  leaf(certs, "revoked", "List the revoked certificates", "headpond certs revoked").run(signal, async (context) => {
    context.output.list(await context.client().membership.revokedCertificates({ signal }), [
      { title: "NAME", value: ({ name }) => name },
      { title: "KEY", value: ({ key }) => key?.slice(0, 16) ?? "any client" },
      { title: "SINCE", value: ({ timeMs }) => new Date(timeMs).toISOString().slice(0, 10) },
    ]);
  });
}

export function describeRevoked({ name, key }: Revocations["revoked"][number]): string {
  if (key === undefined) return `revoked all client certificates named ${name}`;
  return `revoked the certificate of ${name} (key ${key.slice(0, 16)})`;
}

function targetOf(word: string): RevocationTarget {
  // The file may hold the private key too, which must not be sent.
  return isFile(word) ? { certificate: String(certificatesIn(word, readText(word))[0]) } : { worker: word };
}

function isFile(word: string): boolean {
  return /\.(pem|crt)$/i.test(word) || statSync(word, { throwIfNoEntry: false })?.isFile() === true;
}
