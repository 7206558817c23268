/**
 * `login` and `logout`: save and remove the token for later commands. The token is typed or piped, never passed as an
 * argument, which other local users could read. `HEADPOND_TOKEN` takes precedence.
 */

import type { Identification } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { decodeTextFile } from "../../base/text-file.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { forgetToken, savedTokensFile, saveToken } from "../core/saved-tokens.ts";

const tokenCharactersMax = 16_384;
const interrupt = "\u0003";
const backspace = "\u007f";
const escape = "\u001b";

export function addLogin({ program, signal }: Commands): void {
  leaf(program, "login", "Save a token for later commands", "headpond login < token.txt", {
    details:
      "Reads the token from standard input or a prompt. HEADPOND_TOKEN and HEADPOND_TOKEN_FILE take precedence over the saved token.",
  }).run(signal, async (context) => {
    const masters = context.masters();
    const token = (await readToken(context)).trim();
    const client = context.connect({ masters, timeoutMs: context.timeoutMs, token });
    let identity: Identification;
    try {
      identity = await client.identify({}, { signal });
    } finally {
      await client.close();
    }
    const { isOn, caller, grants } = identity;
    saveToken(masters, token);
    context.output.result({ name: caller.name, isOn, grants, file: savedTokensFile() }, () => {
      if (!isOn) {
        context.output.line("token saved; access is off in this cluster, so it was not checked");
        return;
      }
      context.output.line(`logged in as ${caller.name}`);
      for (const { to, right, path } of grants)
        context.output.line(`  ${right} ${path}${to === caller.name ? "" : ` (${to})`}`);
    });
  });
  leaf(program, "logout", "Remove the saved token", "headpond logout", {
    details: "The token stays valid until it expires or `headpond tokens rm` revokes it.",
  }).run(signal, async (context) => {
    const wasThere = forgetToken(context.masters());
    context.output.result({ wasThere }, () => {
      context.output.line(
        wasThere
          ? "token removed from this machine; it stays valid until it expires or is revoked"
          : "no token was saved for these masters",
      );
    });
  });
}

async function readToken(context: Context): Promise<string> {
  const { stdin } = process;
  if (!stdin.isTTY) {
    const chunks: Buffer[] = [];
    for await (const chunk of stdin as AsyncIterable<Buffer>) chunks.push(chunk);
    return decodeTextFile(Buffer.concat(chunks), "standard input");
  }
  context.output.transient("Token (it is not shown): ");
  stdin.setRawMode(true);
  stdin.setEncoding("utf8");
  let typed = "";
  try {
    for await (const text of stdin as AsyncIterable<string>) {
      for (const character of text) {
        if (character === "\r" || character === "\n") return typed;
        if (character === interrupt || character === escape) throw new HeadpondError("cancelled", "no token was given");
        typed = character === backspace ? typed.slice(0, -1) : typed + character;
      }
      if (typed.length > tokenCharactersMax) throw new HeadpondError("invalid", "this is too long for a token");
    }
    return typed;
  } finally {
    stdin.setRawMode(false);
    context.output.transient("\n");
  }
}
