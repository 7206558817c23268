/** `sites`: invites, lists and revokes sites at home, and joins a home (docs/guides/sites.md). */

import { readFile } from "node:fs/promises";
import { text } from "node:stream/consumers";
import { defined } from "../base/defined.ts";
import { HeadpondError } from "../base/errors.ts";
import { checkSiteReports, isCutOff, type SiteReports } from "../base/status/site-reports.ts";
import { formatDuration, parseDurationMs } from "../base/units.ts";
import type { HomeStatus, SiteStatus } from "../client/connect.ts";
import { type Commands, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";

export function addSites({ program, signal }: Commands): void {
  const sites = program.command("sites").description("Connect other clusters to this one, or join a home cluster");
  leaf(sites, "ls", "List this cluster's sites, and its home", "headpond sites", { isDefault: true }).run(
    signal,
    (context) => list(context, signal),
  );
  sites.commands.at(-1)?.alias("list");
  leaf(sites, "invite", "Create a one-time invitation for a site", "headpond sites invite tokyo --path /models", {
    details:
      "Run it at home, which needs TLS and access control. The invitation is a secret, and is shown only once. The site mounts each path read-only under the same name.",
  })
    .argument("<name>", "Name of the site")
    .requiredOption("--path <path...>", "Directories that the site may read")
    .option(
      "--address <host:port>",
      "Where the site reaches the workers' data port (default: the setting sites.address)",
    )
    .option("--for <duration>", "Time until the invitation expires (default: 24h)")
    .option("--replace", "Invite a site that has joined, to reinstall it or to change its paths")
    .run(signal, async (context, flags, name: string) => {
      const created = await context.client().sites.invite(name, flags["path"] as readonly string[], {
        signal,
        replace: flags["replace"] === true,
        ...(flags["address"] !== undefined && { address: String(flags["address"]) }),
        ...(flags["for"] !== undefined && { lifetimeMs: parseDurationMs(String(flags["for"])) }),
      });
      context.output.result(created, () => {
        context.output.line(created.invitation);
        const until = new Date(created.expiresMs).toISOString();
        context.output.note(
          `lets one cluster read ${created.paths.join(", ")} at ${created.address}; use it before ${until}`,
        );
        context.output.note("give it to the site's chart as site.invitation, or to `headpond sites join`");
      });
    });
  leaf(sites, "join", "Make this cluster a site of the home that invited it", "headpond sites join invitation.txt", {
    details: "Mounts the invited paths. If home does not answer, the command fails and the cluster keeps trying.",
  })
    .argument("<invitation>", "The invitation, a file that contains it, or - for the standard input")
    .run(signal, async (context, _flags, given: string) => {
      const home = await context.client().sites.join(await readInvitation(given), { signal });
      context.output.result(home, () => showHome(context, home));
      return home.problems.length === 0 ? 0 : 1;
    });
  leaf(sites, "leave", "Stop being a site", "headpond sites leave", {
    details:
      "Removes home's policies and unlocks the aliases. Mounts, cached models and running pods stay. Home is not contacted.",
  }).run(signal, async (context) => {
    const { wasSite } = await context.client().sites.leave({ signal });
    context.output.message({ wasSite }, wasSite ? "left home" : "this cluster is not a site");
    if (!wasSite) return;
    context.output.note("no policy protects home's models from eviction now: set your own, or pin them");
    context.output.note("run `headpond sites rm NAME` at home, so that its rollouts do not wait for this cluster");
  });
  leaf(
    sites,
    "set",
    "Make a site a relay, or choose its route",
    "headpond sites set tokyo --relay tokyo.example.com:7080",
    {
      details:
        "Run it at home. By default a site reads through a relay wherever that costs no more than reading from home.",
    },
  )
    .argument("<name>", "Name of the site")
    .option("--relay <host:port>", "Where other sites reach this site's workers, or off")
    .option("--via <site>", "The relay that this site reads through, home, or auto")
    .option("--place <cloud/region>", "The site's location for prices and budgets, or auto")
    .run(signal, async (context, flags, name: string) => {
      const { relay, via, place } = flags as Readonly<Record<string, string | undefined>>;
      if ((relay ?? via ?? place) === undefined) throw new HeadpondError("invalid", "pass --relay, --via or --place");
      await context.client().sites.set(name, defined({ relay, via, place }), { signal });
      await list(context, signal);
    });
  leaf(sites, "revoke", "End a site's access", "headpond sites revoke tokyo", {
    details:
      "Workers stop sending at their next heartbeat, also on open connections. Blocks that they have already sent still arrive. The site keeps the files that it has cached, and the options of `sites set` apply again if it returns.",
  })
    .argument("<name>", "Name of the site")
    .run(signal, async (context, _flags, name: string) => {
      await context.client().sites.revoke(name, { signal });
      context.output.message({ revoked: name }, `revoked: ${name}`);
    });
  leaf(sites, "rm", "Revoke a site and remove it from the list", "headpond sites rm tokyo")
    .argument("<name>", "Name of the site")
    .run(signal, async (context, _flags, name: string) => {
      await context.client().sites.remove(name, { signal });
      context.output.message({ removed: name }, `removed: ${name}`);
    });
}

async function list(context: Context, signal: AbortSignal): Promise<void> {
  const client = context.client();
  const [{ sites, home }, reports] = await Promise.all([
    client.sites.list({ signal }),
    client.policies.sites({ signal }),
  ]);
  const rows = sites.map((site) => {
    const report = reports.sites.find(({ name }) => name === site.name);
    return {
      ...site,
      ...(report && {
        report: {
          state: report.isCloned === true ? "cloned" : report.state,
          ageMs: report.ageMs,
          workers: report.health?.workers,
        },
      }),
    };
  });
  const nowMs = context.clock.wallMs();
  context.output.result({ sites: rows, ...(home && { home: { ...home, link: reports.home } }) }, () => {
    if (home !== undefined) showHome(context, home, reports.home);
    if (home !== undefined && rows.length === 0) return;
    context.output.list(
      rows,
      [
        { title: "NAME", value: ({ name }) => name },
        { title: "STATE", value: ({ state, report }) => context.output.state(report?.state ?? state) },
        { title: "PATHS", value: ({ paths }) => paths.join(" ") },
        { title: "WORKERS", value: ({ report }) => String(report?.workers ?? ""), align: "right" },
        {
          title: "LAST REPORT",
          value: ({ report }) => (report?.workers === undefined ? "" : `${formatDuration(report.ageMs)} ago`),
        },
        { title: "REGION", value: ({ route }) => route?.place ?? "" },
        { title: "READS FROM", value: ({ route }) => (route === undefined ? "" : (route.via ?? "home")) },
        { title: "RELAYS AT", value: ({ route }) => route?.relayAddress ?? "" },
        { title: "INVITATION", value: (site) => describeInvitation(site, nowMs) },
      ],
      "there are no sites: see headpond sites invite --help",
    );
    for (const { name, route } of rows)
      if (route?.problem !== undefined) context.output.note(`${name} ${route.problem}`);
  });
}

function describeInvitation({ invitationExpiresMs: expiresMs }: SiteStatus, nowMs: number): string {
  if (expiresMs === undefined) return "";
  return expiresMs <= nowMs ? "expired" : `expires in ${formatDuration(expiresMs - nowMs)}`;
}

function showHome({ output, clock }: Context, home: HomeStatus, link?: SiteReports["home"]): void {
  const rows = describeHome(home, link, clock.wallMs());
  output.facts(rows.map(([name, value]) => [name, name === "state" ? output.state(value) : value]));
}

/** `link` is undefined unless the site follows its home. */
export function describeHome(home: HomeStatus, link: SiteReports["home"], nowMs: number): [string, string][] {
  const rows: [string, string][] = [
    ["home", home.address],
    ["this site", home.name],
    ["state", home.state],
    ["paths", home.paths.join(" ")],
  ];
  const problems = [...home.problems];
  if (link !== undefined) {
    const since = new Date(nowMs - link.silentMs).toISOString().replace(/\.\d+/, "");
    rows.push(["link", isCutOff(link) ? `no reply since ${since}` : "connected"]);
    for (const { state, message, remedy } of checkSiteReports({ sites: [], home: link })) {
      if (state !== "ok") problems.push(remedy === undefined ? message : `${message}. ${remedy}`);
    }
  }
  return [...rows, ...problems.map((problem): [string, string] => ["problem", problem])];
}

async function readInvitation(given: string): Promise<string> {
  if (given === "-") return text(process.stdin);
  if (given.trimStart().startsWith("hp_")) return given;
  // The error would quote a damaged invitation.
  return readFile(given, "utf8").catch(() => {
    throw new HeadpondError("invalid", "the argument is neither an invitation nor a readable file");
  });
}
