/** `tokens`: what people and programs prove by who they are. */

import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { formatDuration, parseDurationMs } from "../../base/units.ts";
import type { CredentialInfo } from "../../client/connect.ts";
import { action, type Commands, leaf } from "../core/command.ts";
import { parseRight } from "./access.ts";
import { drawKey, drawToken } from "./new-tokens.ts";

export function addTokens({ program, signal }: Commands): void {
  const tokens = program
    .command("tokens")
    .description("tokens and S3 keys: how people and programs prove who they are");
  leaf(tokens, "ls", "your tokens and keys; an administrator sees all", "headpond tokens ls", {
    isDefault: true,
  }).action(
    action(signal, async (context) => {
      const { credentials } = await context.client().permissions.state({ signal });
      const nowMs = context.clock.wallMs();
      context.output.result(credentials, () =>
        context.output.table(credentials, [
          { title: "ID", value: ({ id }) => id },
          { title: "OF", value: ({ name, groups }) => [name, ...groups.map((group) => `group:${group}`)].join(" ") },
          { title: "KIND", value: ({ kind, isPart }) => (isPart ? "part" : kind) },
          {
            title: "ONLY",
            value: ({ within }) => (within ?? []).map(({ right, path }) => `${right}:${path}`).join(" "),
          },
          { title: "EXPIRES", value: ({ expiresMs }) => until(expiresMs, nowMs) },
          { title: "USED", value: (row) => used(row, nowMs) },
        ]),
      );
      return 0;
    }),
  );
  leaf(
    tokens,
    "add <name>",
    "make a token for somebody, who is then to be given something: `headpond access grant`",
    "headpond tokens add ci --for 90d --only read:/models",
  )
    .option("--group <group...>", "groups that its owner is in")
    .option("--for <duration>", "how long it is good (default: until it is taken back)")
    .option("--only <right:path...>", "good for this only, whatever its owner may")
    .option("--s3", "an access key for the S3 door")
    .option("--part", "for a master or worker of a cluster without certificates (access.tokenFile)")
    .action(
      action(signal, async (context, flags, name: string) => {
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
                ...(only === undefined ? {} : { within: only }),
                ...(lifeMs === undefined ? {} : { expiresMs: context.clock.wallMs() + lifeMs }),
                ...(flags["part"] === true ? { isPart: true } : {}),
              },
            ],
          },
          { signal },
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
            context.output.note(`of ${name}; it is shown once`);
          },
        );
        return 0;
      }),
    );
  leaf(
    tokens,
    "rm <ids...>",
    "take tokens and keys back: they are good for nothing at once",
    "headpond tokens rm k3x9w2mfa7",
  ).action(
    action(signal, async (context, _flags, ids: readonly string[]) => {
      // Whoever has a whole token at hand may paste it.
      const removed = ids.map((text) => /^hp_([^_]+)_/.exec(text)?.[1] ?? text);
      await context.client().permissions.change({ removeCredentials: removed }, { signal });
      context.output.result({ removed }, () => context.output.line(`taken back: ${removed.join(", ")}`));
      return 0;
    }),
  );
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
