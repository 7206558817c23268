/** `access`: whether permissions are on, who has been given what, and changes of it. */

import { createHash, randomBytes } from "node:crypto";
import type { Command } from "commander";
import { type Right, recoveryPrefix, rights } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { action, type Commands, leaf } from "../core/command.ts";
import { keepToken, keptTokensFile } from "../core/saved-tokens.ts";
import { recoveryMs, removeRecovery, writeRecovery } from "../roles/recovery.ts";
import { drawToken } from "./new-tokens.ts";

export function addAccess({ program, signal }: Commands): void {
  const access = program.command("access").description("who may do what: off until `access on`");
  leaf(access, "ls", "who has been given what, as far as you may know", "headpond access ls", {
    isDefault: true,
  }).action(
    action(signal, async (context) => {
      const { isOn, grants } = await context.client().permissions.state({ signal });
      context.output.result({ isOn, grants }, () => {
        if (!isOn) context.output.line("access is off: everybody who reaches the cluster may do everything");
        if (grants.length === 0) return;
        context.output.table(grants, [
          { title: "WHO", value: ({ to }) => to },
          { title: "MAY", value: ({ right }) => right },
          { title: "AT AND BELOW", value: ({ path }) => path },
        ]);
      });
      return 0;
    }),
  );
  addSwitch(access, signal);
  leaf(
    access,
    "grant <who> <right> <path>",
    `let somebody ${rights.join(", ")} what is at and below a path; each right has those before it`,
    "headpond access grant group:research read /models",
  ).action(
    action(signal, async (context, _flags, who: string, given: string, at: string) => {
      const grant = { to: who, right: parseRight(given), path: parsePath(at) };
      await context.client().permissions.change({ grant: [grant] }, { signal });
      context.output.result(grant, () => context.output.line(`${who} may ${grant.right} ${grant.path}`));
      return 0;
    }),
  );
  leaf(
    access,
    "revoke <who> <path>",
    "take back what somebody has been given on this path",
    "headpond access revoke group:research /models",
  ).action(
    action(signal, async (context, _flags, who: string, at: string) => {
      const revoked = { to: who, path: parsePath(at) };
      await context.client().permissions.change({ revoke: [revoked] }, { signal });
      context.output.result({ revoked }, () => context.output.line(`${who} has nothing on ${revoked.path} any more`));
      return 0;
    }),
  );
}

function addSwitch(access: Command, signal: AbortSignal): void {
  leaf(
    access,
    "on",
    "from now on nobody may do anything that he was not allowed to; makes the first administrator",
    "headpond access on",
  )
    .option("--name <name>", "what the administrator is called", "admin")
    .action(
      action(signal, async (context, flags) => {
        const name = String(flags["name"]);
        const { secret, credential } = drawToken();
        const { permissions } = context.client();
        const before = await permissions.state({ signal });
        if (before.isOn) {
          throw new HeadpondError("already-exists", "access is on already: `headpond tokens add` makes more tokens");
        }
        await permissions.change(
          { isOn: true, addCredentials: [{ ...credential, name }], grant: [{ to: name, right: "admin", path: "/" }] },
          { signal },
        );
        const unkept = whyNotKept(context.masters(), secret);
        const keptIn = unkept === undefined ? { keptIn: keptTokensFile() } : {};
        context.output.result({ isOn: true, name, token: secret, ...keptIn }, () => {
          context.output.line(secret);
          const [tokens, grants] = [before.credentials.length, before.grants.length];
          // Anybody could make them while access was off.
          if (tokens + grants > 0) {
            context.output.note(
              `${tokens} tokens and keys and ${grants} grants are from before, and count from now on: look through them (headpond tokens, headpond access)`,
            );
          }
          context.output.note(
            `access is on. This is the token of ${name}, who may do everything: it is shown once, keep it in a safe place.\n` +
              (unkept === undefined
                ? `Commands of this user use it from now on (${keptTokensFile()}, headpond logout).\n`
                : `It could not be kept for later commands (${unkept}): set HEADPOND_TOKEN to it.\n`) +
              "next: headpond tokens add ALICE; headpond access grant ALICE read /models",
          );
        });
        return 0;
      }),
    );
  addRecover(access, signal);
  leaf(access, "off", "let everybody do everything again", "headpond access off").action(
    action(signal, async (context) => {
      await context.client().permissions.change({ isOn: false }, { signal });
      context.output.result({ isOn: false }, () =>
        context.output.line("access is off: everybody who reaches the cluster may do everything"),
      );
      return 0;
    }),
  );
}

/** The token is to be shown in any case: nobody else has one. */
function whyNotKept(masters: readonly string[], token: string): string | undefined {
  try {
    keepToken(masters, token);
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}

function addRecover(access: Command, signal: AbortSignal): void {
  leaf(
    access,
    "recover",
    "a new administrator when all tokens are lost: on the machine of the leading master, as its user",
    "headpond access recover --dir /var/lib/headpond/master",
  )
    .requiredOption("--dir <directory>", "master.dir of the leading master")
    .option("--name <name>", "what the administrator is called", "admin")
    .action(
      action(signal, async (context, flags) => {
        const [directory, name] = [String(flags["dir"]), String(flags["name"])];
        const { secret, credential } = drawToken();
        const token = `${recoveryPrefix}${randomBytes(32).toString("base64url")}`;
        const hash = createHash("sha256").update(token).digest("hex");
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
          context.output.note(`of ${name}, who may do everything; it is shown once`);
        });
        return 0;
      }),
    );
}

/** Throws `invalid`. */
export function parseRight(text: string): Right {
  const right = rights.find((known) => known === text);
  if (right === undefined) throw new HeadpondError("invalid", `${text} is no right: ${rights.join(", ")}`);
  return right;
}
