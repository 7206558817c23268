/**
 * `certs invite`: creates a token for one new machine and waits to issue its certificate. It runs where the CA key is.
 * A worker receives a worker certificate.
 */

import type { Command } from "commander";
import { isWildcardHost, parseAddressSetting } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { formatDuration, parseDurationMs } from "../../base/units.ts";
import { readAuthority } from "../../server/certificate-files.ts";
import { wildcardHost } from "../../server/listen-family.ts";
import { leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { namesOfThisMachine, ownNames } from "../core/machine-names.ts";
import { certificateDays, parseDays, parseRole } from "./certs-options.ts";

export function addInvite(certs: Command, signal: AbortSignal): void {
  leaf(
    certs,
    "invite",
    "Issue a certificate to a new machine over the network",
    "headpond certs invite gpu-17.internal --masters h1:7070",
    {
      details:
        "Prints a single-use token and waits until the machine presents it with `headpond worker --join` or `headpond master --join`. Run it where the CA key is.",
    },
  )
    .argument("[names...]", "Host names and IP addresses for the certificate (default: those that the machine reports)")
    .option("--role <role>", "Accept only a worker or only a master (default: the role that the machine starts)")
    .option("--days <count>", "Validity of the certificate in days", String(certificateDays))
    .option("--dir <directory>", "Directory of the CA", "certs")
    .option("--listen <address>", "Address on which to wait for the new machine", "0.0.0.0:7079")
    .option(
      "--advertise <host>",
      "Host name by which the new machine reaches this one (default: master.advertise, or the host name)",
    )
    .option("--for <duration>", "Lifetime of the token", "10m")
    .run(signal, async (context, flags, names: readonly string[]) => invite(context, flags, names));
}

async function invite(
  context: Context,
  flags: Readonly<Record<string, unknown>>,
  given: readonly string[],
): Promise<number> {
  const { clock, output, signal } = context;
  const authority = readAuthority(String(flags["dir"]));
  const invited = parseRole(flags["role"], ["master", "worker"]);
  const days = parseDays(flags["days"]);
  const goodForMs = parseDurationMs(String(flags["for"]));
  const named = parseAddressSetting(flags["listen"]);
  const listen = named.host === "0.0.0.0" ? { ...named, host: wildcardHost() } : named;
  const [{ issueTo, makeAuthority }, { Invitation }] = await Promise.all([
    import("../../io/tls/authority.ts"),
    import("../../io/tls/invitation.ts"),
  ]);
  let issued: { readonly names: readonly string[]; readonly role: string } = { names: [], role: "" };
  const invitation = await Invitation.open({
    ...(await makeAuthority("an invitation", clock.wallMs(), 2)),
    listen,
    advertisedHost: String(
      flags["advertise"] ?? inviterHost(listen.host, context.loadConfig().config["master.advertise"]),
    ),
    masters: knownMasters(context),
    clock,
    admit: async ({ publicKey, names, role }) => {
      if (invited !== undefined && role !== invited) {
        throw new HeadpondError(
          "denied",
          `the token is for a ${invited}, and this machine needs a ${role}'s certificate`,
        );
      }
      const wanted = [...new Set([...(given.length > 0 ? given : names), ...ownNames])];
      const options = {
        names: wanted,
        use: role,
        nowMs: clock.wallMs(),
        days,
      } as const;
      const certificate = await issueTo(publicKey, authority, options);
      issued = { names: wanted, role };
      return { ca: authority.certificate, certificate };
    },
  });
  const finished = new AbortController();
  const late = clock.sleep(goodForMs, AbortSignal.any([signal, finished.signal])).then(() => {
    throw new HeadpondError("timeout", `no machine joined within ${formatDuration(goodForMs)}: the token has expired`);
  });
  try {
    output.item({ token: invitation.token }, () => {
      output.line("on the new machine, within " + formatDuration(goodForMs) + ":");
      output.line(`headpond ${invited ?? "worker"} --join ${invitation.token}`);
    });
    await Promise.race([invitation.used, late]);
    output.item(issued, () => output.line(`issued for ${issued.names.join(", ")} as a ${issued.role}`));
    return 0;
  } finally {
    late.catch(() => {});
    // The pending timer would keep the process alive until the token expires.
    finished.abort();
    invitation.close();
  }
}

/** The host at which a new machine finds an invitation. Other machines often cannot resolve the bare host name. */
export function inviterHost(listenHost: string, masterAdvertise: string | undefined): string | undefined {
  return isWildcardHost(listenHost) ? (masterAdvertise ?? namesOfThisMachine()[0]) : listenHost;
}

/** Returns no masters unless they were configured, because the default (localhost) is wrong for the new machine. */
function knownMasters(context: Context): readonly string[] {
  const isNamed =
    (context.flags.masters ?? context.flags.cluster) !== undefined || process.env["HEADPOND_MASTERS"] !== undefined;
  return isNamed || context.loadConfig().sources["worker.masters"] !== "default" ? context.masters() : [];
}
