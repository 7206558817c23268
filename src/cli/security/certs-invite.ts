/**
 * `certs invite`: makes a token for one new machine and waits until it has come for its certificate. It runs where the authority's key is, which so
 * never gets near the cluster.
 */

import type { Command } from "commander";
import { parseAddressSetting } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { formatDuration, parseDurationMs } from "../../base/units.ts";
import { readAuthority } from "../core/certificate-files.ts";
import { action, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { namesOfThisMachine, ownNames } from "../core/machine-names.ts";

const certificateDays = 365;

export function addInvite(certs: Command, signal: AbortSignal): void {
  leaf(
    certs,
    "invite [names...]",
    "make a token by which one new machine gets its certificate, and wait for it",
    "headpond certs invite gpu-17.internal --masters h1:7070",
  )
    .option("--dir <directory>", "where the authority is", "certs")
    .option("--listen <address>", "where the new machine asks", "0.0.0.0:7079")
    .option("--advertise <host>", "the host by which it reaches this machine")
    .option("--for <duration>", "how long the token is good", "10m")
    .addHelpText("after", "\nWithout names the certificate is for those that the new machine says it has.\n")
    .action(action(signal, async (context, flags, names: readonly string[]) => invite(context, flags, names)));
}

async function invite(
  context: Context,
  flags: Readonly<Record<string, unknown>>,
  given: readonly string[],
): Promise<number> {
  const { clock, output, signal } = context;
  const authority = readAuthority(String(flags["dir"]));
  const goodForMs = parseDurationMs(String(flags["for"]));
  const listen = parseAddressSetting(flags["listen"]);
  const isWildcard = listen.host === "0.0.0.0" || listen.host === "::";
  const own = isWildcard ? namesOfThisMachine()[0] : listen.host;
  const [{ issueTo, makeAuthority }, { Invitation }] = await Promise.all([
    import("../../io/tls/authority.ts"),
    import("../../io/tls/invitation.ts"),
  ]);
  let issuedFor: readonly string[] = [];
  const invitation = await Invitation.open({
    ...(await makeAuthority("an invitation", clock.wallMs(), 2)),
    listen,
    advertisedHost: String(flags["advertise"] ?? own),
    masters: knownMasters(context),
    clock,
    admit: async ({ publicKey, names }) => {
      const wanted = [...new Set([...(given.length > 0 ? given : names), ...ownNames])];
      const options = { names: wanted, use: "part", nowMs: clock.wallMs(), days: certificateDays } as const;
      const certificate = await issueTo(publicKey, authority, options);
      issuedFor = wanted;
      return { ca: authority.certificate, certificate };
    },
  });
  const late = clock.sleep(goodForMs, signal).then(() => {
    throw new HeadpondError("timeout", `nobody came within ${formatDuration(goodForMs)}: the token is void`);
  });
  try {
    output.item({ token: invitation.token }, () => {
      output.line("on the new machine, within " + formatDuration(goodForMs) + ":");
      output.line(`headpond worker --join ${invitation.token}`);
    });
    await Promise.race([invitation.used, late]);
    output.item({ names: issuedFor }, () => output.line(`issued for ${issuedFor.join(", ")}`));
    return 0;
  } finally {
    late.catch(() => {});
    invitation.close();
  }
}

/** None, if nobody has said where they are: the default is this machine, which the new one is not. */
function knownMasters(context: Context): readonly string[] {
  const isNamed =
    (context.flags.masters ?? context.flags.cluster) !== undefined || process.env["HEADPOND_MASTERS"] !== undefined;
  return isNamed || context.loadConfig().sources["worker.masters"] !== "default" ? context.masters() : [];
}
