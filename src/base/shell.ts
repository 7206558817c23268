/** Builds the commands that messages print. People paste those, so each value in them must stay one word. */

type Word = string | number;

/** A tag for templates: shell`headpond fs rm -r ${path}`. */
export function shell(parts: TemplateStringsArray, ...words: readonly Word[]): string {
  return String.raw({ raw: parts }, ...words.map(shellWord));
}

/** Like `shell`, for a command within a sentence. */
export function backticked(parts: TemplateStringsArray, ...words: readonly Word[]): string {
  return `\`${shell(parts, ...words)}\``;
}

/** For `fs rm`, which takes a path that does not exist as a pattern. This one matches only `path`. */
export function literalPattern(path: string): string {
  return path.replace(/[*?[]/g, "[$&]");
}

/** Quotes text for a POSIX shell, unless it means the same without quotes. */
export function shellWord(word: Word): string {
  const text = String(word);
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`;
}
