/**
 * `login`, `logout`: the token that later commands show to the masters. It is typed or piped, never an argument, which everybody on the machine could read. `HEADPOND_TOKEN`
 * comes before it.
 */

import type { Identification } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { action, type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { forgetToken, keepToken, keptTokensFile } from "../core/saved-tokens.ts";

/** As long as a token can be. */
const tokenCharactersMax = 16_384;
const [interrupt, backspace, escape] = ["\u0003", "\u007f", "\u001b"];

export function addLogin({ program, signal }: Commands): void {
  leaf(program, "login", "keep a token for later commands", "headpond login < token.txt").action(
    action(signal, async (context) => {
      const masters = context.masters();
      const token = (await readToken(context)).trim();
      const client = context.connect({ masters, timeoutMs: context.timeoutMs, token });
      let who: Identification;
      try {
        who = await client.identify({}, { signal });
      } finally {
        await client.close();
      }
      const { isOn, caller, grants } = who;
      keepToken(masters, token);
      context.output.result({ name: caller.name, isOn, grants, file: keptTokensFile() }, () => {
        if (!isOn) {
          context.output.line("kept; access is off in this cluster, so nobody has looked at it yet");
          return;
        }
        context.output.line(`logged in as ${caller.name}`);
        for (const { to, right, path } of grants)
          context.output.line(`  ${right} ${path}${to === caller.name ? "" : ` (${to})`}`);
      });
      return 0;
    }),
  );
  leaf(program, "logout", "forget the token that login has kept", "headpond logout").action(
    action(signal, async (context) => {
      const wasThere = forgetToken(context.masters());
      context.output.result({ wasThere }, () => {
        context.output.line(
          wasThere
            ? "forgotten here; it stays good until it expires or is taken back"
            : "no token was kept for these masters",
        );
      });
      return 0;
    }),
  );
}

async function readToken(context: Context): Promise<string> {
  const { stdin } = process;
  if (!stdin.isTTY) {
    const chunks: Buffer[] = [];
    for await (const chunk of stdin as AsyncIterable<Buffer>) chunks.push(chunk);
    return Buffer.concat(chunks).toString("utf8");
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
