/**
 * Masters, workers and clients of different releases talk to each other during an upgrade. The released layouts of all
 * messages are recorded here, and the current ones must extend them: fields keep their positions, and added ones are
 * optional.
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { gunzipSync } from "node:zlib";
import { codecOf, type Field, layoutOf, type Shape } from "./codec.ts";
import { masterService } from "./master-service.ts";
import { Reader } from "./message-reader.ts";
import { Writer } from "./message-writer.ts";
import type { AnyMethod, Method, Service } from "./method.ts";
import { workerService } from "./worker-service.ts";

/** `[name, shape]`, with a question mark behind the names of optional fields. */
type ReleasedField = readonly [string, Released];
type Released =
  | string
  | readonly [Released]
  | { readonly nullable: Released }
  | { readonly fields: readonly ReleasedField[] }
  | { readonly tag: string; readonly variants: Readonly<Record<string, readonly ReleasedField[]>> };

const services: readonly Service[] = [masterService, workerService];

for (const release of ["4815cb3", "354ec92", "942d1c7", "0eda3f8"]) {
  test(`messages of ${release} are understood, and it understands ours`, () => {
    const file = new URL(`testdata/messages-${release}.json.gz`, import.meta.url);
    const released = JSON.parse(gunzipSync(readFileSync(file)).toString()) as Record<string, Record<string, Released>>;
    const problems = Object.entries(released).flatMap(([name, messages]) => {
      const method = methodNamed(name);
      if (method === undefined) return [`${name} is gone`];
      const layouts: Record<string, Shape> = {
        request: layoutOf(method.request),
        [method.kind === "unary" ? "reply" : "item"]: layoutOf(method.kind === "unary" ? method.reply : method.item),
      };
      return Object.entries(messages).flatMap(([part, then]) => compare(then, layouts[part], `${name} ${part}`));
    });
    assert.ok(Object.keys(released).length > 50);
    assert.deepEqual(problems, []);
  });
}

test("a field that another release has at another position is read correctly", () => {
  const { stat, mounts } = masterService.methods;
  const status = ["/a", "directory", 1, 1, 0, 0o755, "", "", 1, 1, {}, 0, 0, true, false, null, null, null, null, null];
  assert.equal(decoded(stat, [[...status, 7]]).status.childCount, 7);
  assert.equal(decoded(stat, [[...status, "5-1"]]).status.cachedAs, "5-1");
  const [mount] = decoded(mounts, [[[1, "/m", "file:///m", false, { sync: "1s" }]]]).mounts;
  assert.deepEqual(mount?.options, { sync: "1s" });
  const [rooted] = decoded(mounts, [[[1, "/m", "hf://a/b", true, "snapshots/1", {}]]]).mounts;
  assert.deepEqual([rooted?.root, rooted?.options], ["snapshots/1", {}]);
});

test("a mount is sent by the names of its fields: releases that have them in another order read it, too", () => {
  const { reply } = masterService.methods.mount;
  const mount = { id: 1, path: "/m", uri: "hf://a/b", readOnly: true, options: { sync: "1s" }, root: "snapshots/1" };
  const writer = new Writer(1024);
  codecOf(reply).encode(writer, mount);
  const sent = (): Reader => new Reader().reset(writer.buffer, 0, writer.position);
  assert.deepEqual(sent().value(), mount);
  assert.deepEqual(codecOf(reply).decode(sent()), mount);
});

function methodNamed(name: string): AnyMethod | undefined {
  const [service, version, method] = name.split("/");
  const found = services.find((each) => each.name === service && String(each.version) === version);
  return Object.values((found?.methods ?? {}) as Record<string, AnyMethod>).find((each) => each.name === method);
}

function compare(then: Released, now: Shape | undefined, at: string): string[] {
  if (now === undefined) return [`${at} is gone`];
  if (typeof then === "string") return now.kind === then ? [] : [`${at} is no ${then} any more`];
  if ("nullable" in then) {
    return now.kind === "nullable" ? compare(then.nullable, now.of, at) : [`${at} cannot be null any more`];
  }
  if ("fields" in then)
    return now.kind === "object" ? compareFields(then.fields, now.fields, at) : [`${at} is no object`];
  if ("variants" in then) {
    if (now.kind !== "variants" || now.tag !== then.tag) return [`${at} is not told apart by ${then.tag}`];
    return Object.entries(then.variants).flatMap(([name, fields]) => {
      const variant = now.variants.get(name);
      return variant === undefined ? [`${at} ${name} is gone`] : compareFields(fields, variant, `${at} ${name}`);
    });
  }
  return now.kind === "array" ? compare(then[0], now.of, `${at}[]`) : [`${at} is no array`];
}

function compareFields(then: readonly ReleasedField[], now: readonly Field[], at: string): string[] {
  const problems = then.flatMap(([name, shape], position) => {
    const field = now[position];
    if (field?.shape.kind === "held") return [];
    const isSame = field !== undefined && `${field.name}${field.optional ? "?" : ""}` === name;
    return isSame ? compare(shape, field.shape, `${at}.${name}`) : [`${at}: ${name} is not at position ${position}`];
  });
  const isTaken = (name: string): boolean =>
    now.some(({ shape }) => shape.kind === "held" && Object.values(shape.field).includes(name));
  const added = now.slice(then.length).filter(({ name, optional }) => !optional && !isTaken(name));
  return [...problems, ...added.map(({ name }) => `${at}: ${name} came later and is not optional`)];
}

function decoded<Request, Reply>({ reply }: Method<Request, Reply>, sent: unknown): Reply {
  const writer = new Writer(1024);
  writer.value(sent);
  const message = codecOf(reply).decode(new Reader().reset(writer.buffer, 0, writer.position));
  codecOf(reply).check(message, "a reply");
  return message as Reply;
}
