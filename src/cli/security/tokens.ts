/** `tokens`: manages the tokens and S3 keys that authenticate users and programs. */

import { descendantsOf } from "../../base/auth/lineage.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { formatDuration, parseDurationMs } from "../../base/units.ts";
import type { CredentialInfo } from "../../client/connect.ts";
import { type Commands, leaf } from "../core/command.ts";
import { parseRight } from "./access.ts";
import { drawKey, drawToken } from "./new-tokens.ts";

export function addTokens({ program, signal }: Commands): void {
  const tokens = program.command("tokens").description("Manage access tokens and S3 keys");
  leaf(tokens, "ls", "List your tokens and keys; administrators see all", "headpond tokens ls", {
    isDefault: true,
  }).run(signal, async (context) => {
    const { credentials } = await context.client().permissions.state({ signal });
    const nowMs = context.clock.wallMs();
    context.output.list(credentials, [
      { title: "ID", value: ({ id }) => id },
      { title: "OF", value: ({ name, groups }) => [name, ...groups.map((group) => `group:${group}`)].join(" ") },
      { title: "KIND", value: ({ kind, isPart }) => (isPart ? "part" : kind) },
      {
        title: "ONLY",
        value: ({ within }) => (within ?? []).map(({ right, path }) => `${right}:${path}`).join(" "),
      },
      { title: "EXPIRES", value: ({ expiresMs }) => until(expiresMs, nowMs) },
      { title: "USED", value: (row) => used(row, nowMs) },
      { title: "ENDS WITH", value: ({ madeWith = "" }) => madeWith },
    ]);
  });
  leaf(tokens, "add", "Create a token or an S3 access key", "headpond tokens add ci --for 90d --only read:/models", {
    details:
      "The secret is shown only once. The new token ends when the token that you present is revoked or expires. Give its owner permissions with `headpond access grant`.",
  })
    .argument("<name>", "Name of the user or program that owns it")
    .option("--group <group...>", "Groups of the token; it does not inherit those of yours")
    .option("--for <duration>", "Lifetime, e.g. 90d (default: until it is revoked)")
    .option("--only <right:path...>", "Limit the token to these permissions, whatever its owner has")
    .option("--s3", "Create an access key for the S3 gateway")
    .option("--part", "Create a token for a master or worker in a cluster without certificates (access.tokenFile)")
    .run(signal, async (context, flags, name: string) => {
      const isKey = flags["s3"] === true;
      const { secret, credential } = isKey ? drawKey() : drawToken();
      const groups = (flags["group"] as readonly string[] | undefined) ?? [];
      const only = (flags["only"] as readonly string[] | undefined)?.map(parseLimit);
      const lifeMs = flags["for"] === undefined ? undefined : parseDurationMs(String(flags["for"]));
      await context.client().permissions.change(
        {
          addCredentials: [
            {
              ...credential,
              name,
              groups: [...groups],
              ...defined({ within: only }),
              ...(lifeMs === undefined ? {} : { expiresMs: context.clock.wallMs() + lifeMs }),
              ...(flags["part"] === true ? { isPart: true } : {}),
            },
          ],
        },
        { signal, onWarning: (message) => context.output.note(`warning: ${message}`) },
      );
      const { id } = credential;
      context.output.result(
        isKey ? { id, name, accessKeyId: id, secretAccessKey: secret } : { id, name, token: secret },
        () => {
          if (isKey) {
            context.output.facts([
              ["AWS_ACCESS_KEY_ID", id],
              ["AWS_SECRET_ACCESS_KEY", secret],
            ]);
          } else context.output.line(secret);
          context.output.note(`for ${name}; it is shown once`);
        },
      );
    });
  leaf(tokens, "rm", "Revoke tokens and keys", "headpond tokens rm k3x9w2mfa7", {
    details:
      "Also revokes the tokens and keys that were created with them, and ends their open connections. An administrator keeps the token that runs this command.",
  })
    .argument("<ids...>", "Ids from `tokens ls`, or complete tokens")
    .option("--keep-created", "Keep the tokens and keys that were created with them; for administrators")
    .run(signal, async (context, flags, ids: readonly string[]) => {
      // Accept a complete token in place of its id.
      const removed = ids.map((text) => /^hp_([^_]+)_/.exec(text)?.[1] ?? text);
      const { permissions } = context.client();
      const keepCreated = flags["keepCreated"] === true;
      const credentials = keepCreated ? [] : (await permissions.state({ signal })).credentials;
      const children = Map.groupBy(credentials, ({ madeWith }) => madeWith);
      const created = descendantsOf(removed, (id) => children.get(id) ?? []);
      await permissions.change({ removeCredentials: removed, keepCreated }, { signal });
      // This fails if the caller has revoked its own token, in which case none was kept.
      const left = created.length === 0 ? undefined : await permissions.state({ signal }).catch(() => undefined);
      const kept = new Set(left?.credentials.map(({ id }) => id));
      const ended = created.filter(({ id }) => !kept.has(id));
      context.output.result({ removed, ended: ended.map(({ id }) => id) }, () => {
        context.output.line(`revoked: ${removed.join(", ")}`);
        for (const { id, name, madeWith } of ended) {
          context.output.line(`also revoked: ${id} of ${name}, which was created with ${madeWith}`);
        }
      });
    });
}

function parseLimit(text: string): { right: ReturnType<typeof parseRight>; path: ReturnType<typeof parsePath> } {
  const colon = text.indexOf(":");
  if (colon < 1) throw new HeadpondError("invalid", `--only ${text}: write a right and a path, e.g. read:/models`);
  return { right: parseRight(text.slice(0, colon)), path: parsePath(text.slice(colon + 1)) };
}

function until(expiresMs: number | undefined, nowMs: number): string {
  if (expiresMs === undefined) return "never";
  return expiresMs <= nowMs ? "expired" : `in ${formatDuration(expiresMs - nowMs)}`;
}

function used({ usedMs }: CredentialInfo, nowMs: number): string {
  return usedMs === undefined ? "" : `${formatDuration(Math.max(0, nowMs - usedMs))} ago`;
}
