/** Markdown formatting for the generated reference pages. */

export function code(text: string): string {
  return `\`${text}\``;
}

/** Escapes angle brackets outside code spans, which a renderer would treat as HTML tags. */
export function prose(text: string): string {
  return text.replaceAll(/`[^`]*`|</g, (match) => (match === "<" ? "&lt;" : match));
}

export function table(headings: readonly string[], rows: readonly (readonly string[])[]): string {
  const line = (cells: readonly string[]): string =>
    `| ${cells.map((cell) => prose(cell).replaceAll("|", "\\|").replaceAll(/\s+/g, " ")).join(" | ")} |`;
  return [line(headings), `|${"---|".repeat(headings.length)}`, ...rows.map(line)].join("\n");
}
