/** `hooks`: incoming webhooks, by which stores report changes, and outgoing ones (docs/guides/webhooks.md). */

import { randomBytes } from "node:crypto";
import type { Command } from "commander";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { shell } from "../base/shell.ts";
import { formatDuration } from "../base/units.ts";
import type { HookStatus, NewHook } from "../client/connect.ts";
import { digestHex } from "../io/hash/hash.ts";
import { newWebhookSecret } from "../io/http/webhook-signature.ts";
import { type HookKind, hookFormats, noticeKinds } from "../rpc/hook-schemas.ts";
import { type Commands, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";
import { modelPattern } from "./core/hub-path.ts";

/** The webhook kind for each URI scheme. */
const kinds: Readonly<Record<string, HookKind>> = { s3: "s3", gs: "gcs", az: "azure", hf: "hub" };
const allKinds: readonly HookKind[] = ["s3", "gcs", "azure", "hub", "generic"];

export function addHooks({ program, signal }: Commands): void {
  const hooks = program.command("hooks").description("Manage incoming and outgoing webhooks");
  leaf(hooks, "ls", "List the webhooks and their last results", "headpond hooks ls", { isDefault: true }).run(
    signal,
    async (context) => {
      const list = await context.client().hooks.list({ signal });
      const nowMs = context.clock.wallMs();
      context.output.list(
        list,
        [
          { title: "NAME", value: (row) => row.name },
          { title: "WAY", value: (row) => row.direction },
          { title: "STATE", value: (row) => context.output.state(row.state) },
          { title: "OF", value: (row) => subject(row) },
          { title: "WAITING", value: (row) => String(row.waiting ?? ""), align: "right" },
          { title: "LAST", value: (row) => lastOf(row, nowMs) },
        ],
        "there are no webhooks: see headpond hooks add --help",
      );
    },
  );
  const add = hooks.command("add").description("Create a webhook");
  addIncoming(add, signal);
  addOutgoing(add, signal);
  leaf(hooks, "rm", "Remove webhooks", "headpond hooks rm bucket", { details: "Undelivered messages are dropped." })
    .argument("<names...>", "Names of the webhooks")
    .run(signal, async (context, _flags, names: readonly string[]) => {
      for (const name of names) await context.client().hooks.remove(name, { signal });
      context.output.message({ removed: names }, `removed: ${names.join(", ")}`);
    });
  leaf(hooks, "test", "Test a webhook", "headpond hooks test alerts", {
    details: "Sends a test message (outgoing webhook) or checks the under store (incoming webhook).",
  })
    .argument("<name>", "Name of the webhook")
    .run(signal, async (context, _flags, name: string) => {
      const test = await context.client().hooks.test(name, { signal });
      context.output.message(test, `${test.ok ? "ok" : "failed"}: ${test.message}`);
      return test.ok ? 0 : 1;
    });
}

function addIncoming(add: Command, signal: AbortSignal): void {
  leaf(
    add,
    "in",
    "Create a webhook that a store calls when files change",
    "headpond hooks add in bucket --for /models/acme",
    { details: "Prints the URL and the secret to configure in the store. The secret is shown only once." },
  )
    .argument("<name>", "Name of the webhook")
    .requiredOption("--for <path>", "Path below a mount to sync when the webhook is called")
    .option("--kind <kind>", `Type of sender: ${allKinds.join(", ")} (default: from the mount's store)`)
    .option("--account <address>", "With --kind gcs: the service account that signs the messages")
    .run(signal, async (context, flags, name: string) => {
      const path = String(flags["for"]);
      const kind = flags["kind"] === undefined ? await kindOf(context, path) : parseKind(String(flags["kind"]));
      const secret = kind === "generic" ? newWebhookSecret() : `hpw_${randomBytes(32).toString("base64url")}`;
      const account = flags["account"] === undefined ? {} : { account: String(flags["account"]) };
      const { hooks } = context.client();
      const hook = { direction: "in", path, kind, ...account } as const;
      const add = (proof: object): Promise<void> => hooks.add(name, { ...hook, ...proof }, { signal });
      let isHashOnly = kind !== "generic";
      if (!isHashOnly) {
        await add({ secret }).catch((error: unknown) => {
          // Masters without an encryption key store only the hashes of secrets.
          if (!isHeadpondError(error, "unsupported")) throw error;
          isHashOnly = true;
        });
      }
      if (isHashOnly) await add({ hash: digestHex("sha256", secret) });
      const { http, usesTls } = await context.client().serverInfo({ signal });
      const scheme = (usesTls ?? context.tls() !== undefined) ? "https" : "http";
      const url = `${scheme}://${http}/hooks/${name}`;
      const whole = `${url}?secret=${encodeURIComponent(secret)}`;
      context.output.result({ name, kind, url, secret, urlWithSecret: whole }, () => {
        context.output.facts([
          ["URL", kind === "generic" || kind === "hub" ? url : whole],
          ["secret", secret],
        ]);
        context.output.note("the secret is shown once; docs/reference/webhooks.md says where each store wants it");
        if (kind === "generic" && isHashOnly) {
          context.output.note("messages cannot be signed with it before `headpond secrets rotate` has made a key");
        }
      });
    });
}

function addOutgoing(add: Command, signal: AbortSignal): void {
  leaf(
    add,
    "out",
    "Create a webhook that notifies a URL of cluster events",
    "headpond hooks add out alerts --url https://example.org/headpond --on ready,failed",
    { details: "Prints the secret that signs the messages. The secret is shown only once." },
  )
    .argument("<name>", "Name of the webhook")
    .requiredOption("--url <url>", "URL that receives the messages")
    .requiredOption("--on <kinds>", `Comma-separated events: ${noticeKinds.join(", ")}`)
    .option("--match <pattern>", "Notify only for models that match, e.g. acme/*")
    .option("--format <format>", 'Message format: json, or text for chat services ({"text": "..."})', "json")
    .run(signal, async (context, flags, name: string) => {
      const secret = newWebhookSecret();
      const hook: NewHook = {
        direction: "out",
        url: String(flags["url"]),
        secret,
        on: parseWords("--on", String(flags["on"]), noticeKinds),
        format: parseWords("--format", String(flags["format"]), hookFormats)[0] ?? "json",
        ...(flags["match"] === undefined ? {} : { match: await matchOf(context, String(flags["match"])) }),
      };
      await context.client().hooks.add(name, hook, { signal });
      context.output.result({ name, secret }, () => {
        context.output.facts([["secret", secret]]);
        context.output.note(
          `messages are signed with it; it is shown once. Try it: ${shell`headpond hooks test ${name}`}`,
        );
      });
    });
}

async function kindOf(context: Context, path: string): Promise<HookKind> {
  const mounts = await context.client().mounts({ signal: context.signal });
  const holding = mounts
    .filter((mount) => path === mount.path || path.startsWith(`${mount.path}/`) || mount.path === "/")
    .toSorted((a, b) => b.path.length - a.path.length)[0];
  if (holding === undefined && !mounts.some((mount) => path === "/" || mount.path.startsWith(`${path}/`))) {
    context.output.note(`no under store is mounted at or below ${path}: nothing is synced until one is`);
  }
  return kinds[holding?.uri.split(":")[0] ?? ""] ?? "generic";
}

function parseKind(text: string): HookKind {
  const word = text.toLowerCase();
  const found = allKinds.find((kind) => kind === word) ?? kinds[word];
  if (found !== undefined) return found;
  throw new HeadpondError("invalid", `--kind ${text}: write ${allKinds.join(", ")}`);
}

function parseWords<const T extends string>(flag: string, text: string, known: readonly T[]): T[] {
  const words = text.split(/[\s,]+/).filter((word) => word !== "");
  const found = words.map((word) => known.find((each) => each === word.toLowerCase()));
  if (words.length > 0 && !found.includes(undefined)) return [...new Set(found as T[])];
  throw new HeadpondError("invalid", `${flag} ${text}: write one or more of ${known.join(",")}`);
}

/** Only Hub repositories need resolving: the masters parse other patterns themselves. */
async function matchOf(context: Context, word: string): Promise<string> {
  const { text } = (await modelPattern(context, word)).pattern;
  return text.includes("/models--") ? text : word;
}

function subject({ path, kind, url, on, match }: HookStatus): string {
  if (path !== undefined) return `${kind} ${path}`;
  return `${(on ?? []).join(",")}${match === undefined ? "" : ` ${match}`} → ${url}`;
}

function lastOf({ lastMs, last, givenUp = 0 }: HookStatus, nowMs: number): string {
  if (lastMs === undefined) return "";
  const lost = givenUp === 0 ? "" : `, ${givenUp} given up`;
  return `${last}, ${formatDuration(Math.max(0, nowMs - lastMs))} ago${lost}`;
}
