/**
 * The layouts of RPC messages as text, with one line per object: its place in a message, then its fields in order.
 * `record-rpc-layouts.ts` stores them for each release, and `rpc/compatibility.test.ts` compares them.
 */

import type { Field, layoutOf, Shape } from "../rpc/codec.ts";
import type { AnyMethod, Service } from "../rpc/method.ts";

/** The fields of each object, as `name:type` or `name?:type`. */
export type Layouts = Map<string, readonly string[]>;

export const layoutsDirectory = new URL("../rpc/testdata/layouts/", import.meta.url);

/** `shapeOf` is `layoutOf` of the release that defines the services. */
export function layoutsOf(services: readonly Service[], shapeOf: typeof layoutOf): Layouts {
  const layouts: Layouts = new Map();
  const add = (at: string, fields: readonly Field[]): void => {
    // An object's line comes before those of its fields.
    layouts.set(at, []);
    layouts.set(
      at,
      fields.map(({ name, optional, shape }) => `${name}${optional ? "?" : ""}:${typeOf(shape, `${at}.${name}`)}`),
    );
  };
  const typeOf = (shape: Shape, at: string): string => {
    if (shape.kind === "nullable" || shape.kind === "array") return `${shape.kind}(${typeOf(shape.of, at)})`;
    if (shape.kind === "object") add(at, shape.fields);
    if (shape.kind !== "variants") return shape.kind;
    for (const [name, fields] of shape.variants) add(`${at}[${name}]`, fields);
    return `variants(${shape.tag})`;
  };
  for (const { name, version, methods } of services) {
    for (const method of Object.values(methods as Record<string, AnyMethod>)) {
      const { request } = method;
      const parts = method.kind === "unary" ? { request, reply: method.reply } : { request, item: method.item };
      const fields = Object.entries(parts).map(([part, schema]) => ({
        name: part,
        optional: false,
        shape: shapeOf(schema),
      }));
      add(`${name}/${version}/${method.name}`, fields);
    }
  }
  return layouts;
}

export function formatLayouts(layouts: Layouts): string {
  return Array.from(layouts, ([at, fields]) => `${[at, ...fields].join(" ")}\n`).join("");
}

export function parseLayouts(text: string): Layouts {
  const lines = text
    .trim()
    .split("\n")
    .map((line) => line.split(" "));
  return new Map(lines.map(([at = "", ...fields]) => [at, fields]));
}

/** Where `current` does not extend `released`: fields must keep their positions and types, and new ones be optional. */
export function incompatibilities(released: Layouts, current: Layouts): string[] {
  return [...released].flatMap(([at, then]) => {
    const now = current.get(at);
    if (now === undefined) return `${at} is gone`;
    const moved = then.filter((field, i) => now[i] !== field && !isPromoted(at, field, now[i]));
    const required = now.slice(then.length).filter((field) => !field.includes("?:"));
    return [
      ...moved.map((field) => `${at}: ${field} is no longer at position ${then.indexOf(field)}`),
      ...required.map((field) => `${at}: ${field} is new and not optional`),
    ];
  });
}

/** A field of a reply may become required if the released masters always send it. */
function isPromoted(at: string, field: string, now: string | undefined): boolean {
  return at.includes(".reply") && field.replace("?:", ":") === now;
}
