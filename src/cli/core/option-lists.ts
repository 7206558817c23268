/**
 * Decides where the values of an option such as `--set <key=value...>` end. Commander gives it every word up to the next
 * option, and `--free [after]` the next word, so they would take the arguments that follow them.
 */

import type { Command } from "commander";

type List = { readonly flag: string; readonly at: number; readonly countMin: number; count: number };

/**
 * Rewrites lists as `--flag=value`, which takes no further word. A list keeps its first word. It ends at one that is no
 * pair although the option takes pairs, or that matches `argumentPattern`. Required arguments that are still missing are
 * the last words of the last lists, or an optional value that is no duration. `givenCount` arguments precede `words`.
 */
export function withListsEnded(
  { options, registeredArguments }: Command,
  words: readonly string[],
  givenCount: number,
  argumentPattern?: RegExp,
): string[] {
  const lists: List[] = [];
  const end = words.includes("--") ? words.indexOf("--") : words.length;
  let missing = registeredArguments.filter(({ required }) => required).length - givenCount;
  missing -= words.slice(end + 1).length;
  for (let at = 0; at < end; at++) {
    const flag = words[at] ?? "";
    const option = options.find(({ long, short }) => long === flag || short === flag);
    if (!flag.startsWith("-")) missing--;
    else if (option?.variadic === true && registeredArguments.length > 0 && at + 1 < end) {
      const isValue = (word: string): boolean =>
        !word.startsWith("-") && argumentPattern?.test(word) !== true && (!option.flags.includes("=") || isPair(word));
      const list = { flag, at, countMin: 1, count: 1 };
      while (at + list.count + 1 < end && isValue(words[at + list.count + 1] ?? "")) list.count++;
      lists.unshift(list);
      at += list.count;
    } else if (option?.optional === true && at + 1 < end && words[at + 1]?.startsWith("-") === false) {
      lists.unshift({ flag, at, countMin: Number(/^\d[\d.a-z]*$/.test(words[at + 1] ?? "")), count: 1 });
      at++;
    } else if (option?.required === true) at++;
  }
  const result = [...words];
  for (const { flag, at, countMin, count } of lists) {
    const returned = Math.max(0, Math.min(missing, count - countMin));
    missing -= returned;
    const values = words.slice(at + 1, at + 1 + count - returned);
    if (values.length === 0) result.splice(at, 2, words[at + 1] ?? "", flag);
    else result.splice(at, values.length + 1, ...values.map((value) => `${flag}=${value}`));
  }
  return result;
}

/** A path or a URI may contain `=` too. */
function isPair(word: string): boolean {
  return word.includes("=") && !/^(\.{0,2}\/|[^=]*:\/\/)/.test(word);
}
