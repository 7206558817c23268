/** Quotes users' text for messages and for shell commands. */

/** Quotes text for an error message, and shortens it to 80 characters. */
export function quote(text: string): string {
  return JSON.stringify(text.length > 80 ? `${text.slice(0, 77)}...` : text);
}
