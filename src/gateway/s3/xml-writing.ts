/** Builds S3 response XML: elements without attributes, in the namespace that clients expect. */

const namespace = "http://s3.amazonaws.com/doc/2006-03-01/";

export const xmlDeclaration = '<?xml version="1.0" encoding="UTF-8"?>\n';

/** Builds a document. `children` must already be XML. */
export function xmlDocument(root: string, ...children: readonly string[]): string {
  return `${xmlDeclaration}<${root} xmlns="${namespace}">${children.join("")}</${root}>`;
}

/** Builds an element. `children` must already be XML. */
export function xmlElement(name: string, ...children: readonly string[]): string {
  return `<${name}>${children.join("")}</${name}>`;
}

/** Builds an element with escaped text, or nothing if `value` is undefined. */
export function xmlText(name: string, value: string | number | boolean | undefined): string {
  return value === undefined ? "" : `<${name}>${escapeXml(String(value))}</${name}>`;
}

/** Escapes control characters as S3 does. Parsers turn a bare carriage return into a newline, and reject others. */
function escapeXml(text: string): string {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: names may have them
  return text.replace(/[&<>"\x00-\x1f\x7f\ufffe\uffff]/g, (character) => {
    const entity = entities[character];
    return entity ?? `&#x${character.charCodeAt(0).toString(16).toUpperCase()};`;
  });
}

const entities: Readonly<Record<string, string>> = { "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;" };
