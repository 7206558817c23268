/** Formats journal entries for display, with their secrets masked. */

import { isSealed } from "../../base/auth/sealed.ts";
import type { Command } from "../../namespace/command.ts";
import { decodeCommand } from "../../namespace/command-codec.ts";
import { decodeConfiguration } from "../../raft/membership.ts";

export function describeConfigurationPayload(payload: Uint8Array): object {
  return { kind: "configuration", ...decodeConfiguration(payload) };
}

export function describePayload(payload: Uint8Array): object {
  return payload.length === 0 ? { kind: "no-op" } : withoutSecrets(decodeCommand(payload));
}

/** The journal contains mount secrets, encrypted or not, and a dump must not show them. */
function withoutSecrets(command: Command): Command {
  if (command.kind === "change-access" || command.kind === "seal-mount") {
    const hide = (_name: string, value: unknown): unknown =>
      typeof value === "string" && isSealed(value) ? "***" : value;
    return JSON.parse(JSON.stringify(command, hide)) as Command;
  }
  if (command.kind !== "mount") return command;
  const secrets = command.secretOptions;
  const hidden = Object.entries(command.options).map(([name, value]) => [name, secrets.includes(name) ? "***" : value]);
  return { ...command, options: Object.fromEntries(hidden) as Record<string, string> };
}
