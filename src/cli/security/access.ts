/** `access`: turns access control on and off, and manages grants. */

import { createHash, randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import type { Command } from "commander";
import { granteesOf, type Right, recoveryPrefix, rights } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath, pathsOverlap } from "../../base/path.ts";
import { journalDirectory } from "../../server/master-directory.ts";
import { recoveryMs, removeRecovery, writeRecovery } from "../../server/recovery.ts";
import { type Commands, leaf } from "../core/command.ts";
import { savedTokensFile, saveToken } from "../core/saved-tokens.ts";
import { drawToken } from "./new-tokens.ts";

export function addAccess({ program, signal }: Commands): void {
  const access = program.command("access").description("Manage access control, which is off until `access on`");
  leaf(access, "ls", "List the grants that you may see", "headpond access ls", { isDefault: true }).run(
    signal,
    async (context) => {
      const { isOn, grants } = await context.client().permissions.state({ signal });
      context.output.result({ isOn, grants }, () => {
        if (!isOn) context.output.line("access is off: every client that is served has full access");
        if (grants.length === 0) return;
        context.output.table(grants, [
          { title: "WHO", value: ({ to }) => to },
          { title: "MAY", value: ({ right }) => right },
          { title: "AT AND BELOW", value: ({ path }) => path },
        ]);
      });
    },
  );
  addSwitch(access, signal);
  leaf(
    access,
    "grant",
    "Grant a permission on a path and everything below it",
    "headpond access grant group:research read /models",
  )
    .argument("<who>", "User name, group:NAME or everyone")
    .argument("<right>", `One of ${rights.join(", ")}; each includes those before it`)
    .argument("<path>", "Path to grant it on")
    .run(signal, async (context, _flags, who: string, given: string, at: string) => {
      const grant = { to: who, right: parseRight(given), path: parsePath(at) };
      const onWarning = (message: string): void => context.output.note(`warning: ${message}`);
      await context.client().permissions.change({ grant: [grant] }, { signal, onWarning });
      context.output.message(grant, `${who} may ${grant.right} ${grant.path}`);
    });
  leaf(access, "revoke", "Revoke a grant", "headpond access revoke group:research /models")
    .argument("<who>", "User name, group:NAME or everyone")
    .argument("<path>", "Path of the grant")
    .run(signal, async (context, _flags, who: string, at: string) => {
      const revoked = { to: who, path: parsePath(at) };
      const { permissions } = context.client();
      // Read first, because the caller may be revoking its own permission.
      const { grants, credentials } = await permissions.state({ signal });
      await permissions.change({ revoke: [revoked] }, { signal });
      context.output.message({ revoked }, `revoked the grant of ${who} on ${revoked.path}`);
      const groups = credentials.flatMap((each) => (each.name === who ? each.groups : []));
      const grantees = granteesOf({ name: who, groups });
      for (const { to, right, path } of grants) {
        const isNear = pathsOverlap(path, revoked.path);
        if (isNear && grantees.includes(to) && (to !== who || path !== revoked.path))
          context.output.note(`warning: ${who} may still ${right} ${path}, by the grant to ${to}`);
      }
    });
}

function addSwitch(access: Command, signal: AbortSignal): void {
  leaf(access, "on", "Turn access control on and create the first administrator", "headpond access on", {
    details:
      "From then on, every request needs a grant. Prints the administrator's token once, and saves it as `headpond login` does.",
  })
    .option("--name <name>", "Name of the administrator", "admin")
    .run(signal, async (context, flags) => {
      const name = String(flags["name"]);
      const { secret, credential } = drawToken();
      const { permissions } = context.client();
      const before = await permissions.state({ signal });
      if (before.isOn) {
        throw new HeadpondError("already-exists", "access is on already: `headpond tokens add` makes more tokens");
      }
      const { workers } = await context.client().cluster({ signal });
      const lost = workers.filter(({ state }) => state === "lost").map(({ id }) => id);
      await permissions.change(
        { isOn: true, addCredentials: [{ ...credential, name }], grant: [{ to: name, right: "admin", path: "/" }] },
        { signal },
      );
      const saveError = trySaveToken(context.masters(), secret);
      const keptIn = saveError === undefined ? { keptIn: savedTokensFile() } : {};
      context.output.result({ isOn: true, name, token: secret, ...keptIn }, () => {
        context.output.line(secret);
        if (lost.length > 0) {
          context.output.note(
            `${lost.join(", ")} cannot be reached, and may serve cached files without a ticket until they reach a master`,
          );
        }
        const tokens = before.credentials.length;
        const grants = before.grants.length;
        // Any client could have created these while access control was off.
        if (tokens + grants > 0) {
          context.output.note(
            `${tokens} tokens and keys and ${grants} grants already existed and apply from now on: review them (headpond tokens, headpond access)`,
          );
        }
        context.output.note(
          `access is on. This is the token of ${name}, who may do everything: it is shown once, keep it in a safe place.\n` +
            (saveError === undefined
              ? `Commands of this user use it from now on (${savedTokensFile()}, headpond logout).\n`
              : `It could not be saved for later commands (${saveError}): set HEADPOND_TOKEN to it.\n`) +
            "next: headpond tokens add ALICE; headpond access grant ALICE read /models",
        );
      });
    });
  addRecover(access, signal);
  leaf(access, "off", "Turn access control off", "headpond access off", {
    details:
      "Clients with a certificate, and the servers' own user on loopback, then have full access. Others get none, unless cluster.open is set.",
  }).run(signal, async (context) => {
    await context.client().permissions.change({ isOn: false }, { signal });
    context.output.message({ isOn: false }, "access is off: every client that is served has full access");
  });
}

/** Saves the token and returns the error, if any. It must not throw: this is the only administrator token. */
function trySaveToken(masters: readonly string[], token: string): string | undefined {
  try {
    saveToken(masters, token);
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}

function addRecover(access: Command, signal: AbortSignal): void {
  leaf(
    access,
    "recover",
    "Create an administrator after all tokens are lost",
    "headpond access recover --dir /var/lib/headpond/master",
    {
      details:
        "Run it on the leader's machine, as the user that runs the master. On another master it names the leader.",
    },
  )
    .requiredOption("--dir <directory>", "master.dir of the leader")
    .option("--name <name>", "Name of the administrator", "admin")
    .run(signal, async (context, flags) => {
      const directory = String(flags["dir"]);
      const name = String(flags["name"]);
      const { secret, credential } = drawToken();
      const token = `${recoveryPrefix}${randomBytes(32).toString("base64url")}`;
      const hash = createHash("sha256").update(token).digest("hex");
      if (!existsSync(journalDirectory(directory))) {
        throw new HeadpondError(
          "invalid",
          `${directory} is not a master.dir that this user can read: run this on the leader's machine, as the user that runs the master`,
        );
      }
      writeRecovery(directory, { hash, untilMs: context.clock.wallMs() + recoveryMs });
      const client = context.connect({ masters: context.masters(), timeoutMs: context.timeoutMs, token });
      try {
        await client.permissions.change(
          { addCredentials: [{ ...credential, name }], grant: [{ to: name, right: "admin", path: "/" }] },
          { signal },
        );
      } finally {
        removeRecovery(directory);
        await client.close();
      }
      context.output.result({ name, token: secret }, () => {
        context.output.line(secret);
        context.output.note(`administrator token of ${name}; it is shown once`);
      });
    });
}

/** Throws `invalid`. */
export function parseRight(text: string): Right {
  const right = rights.find((known) => known === text);
  if (right === undefined)
    throw new HeadpondError("invalid", `${text} is not a permission: use one of ${rights.join(", ")}`);
  return right;
}
