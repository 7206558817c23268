/**
 * Baseline for distribution: a chain of plain relays from the origin through every node. It shows what TCP and these
 * CPUs allow without scheduling, failure detection or indexing.
 */

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { ShapedOrigin } from "../../src/testing/processes/shaped-origin.ts";
import { cpuSeconds, firstLine, linesUntilEnd, residentBytes } from "./processes.ts";
import type { ShapedCase, ShapedResult } from "./shaped-case.ts";
import { digestOf, layOut, Timed } from "./shaped-timing.ts";
import type { RelayAddress } from "./take-from-relay.ts";

const originPort = 80;

export async function runChain(given: ShapedCase, directory: string): Promise<ShapedResult> {
  const { network, names } = layOut(given);
  mkdirSync(directory, { recursive: true });
  const start = (name: string, script: string, words: readonly (string | number)[]): ServerProcess => {
    const path = fileURLToPath(new URL(script, import.meta.url));
    const [command = "", ...rest] = [...network.prefix(name), process.execPath, path, ...words.map(String)];
    return new ServerProcess(name, command, rest);
  };
  const fileBytes = [given.fileBytes, ...(given.warmBytes === undefined ? [] : [given.warmBytes])];
  const address = network.address("origin");
  const origin = await ShapedOrigin.start({ address, port: originPort, prefix: network.prefix("origin"), fileBytes });
  const relays: ServerProcess[] = [];
  try {
    let last: RelayAddress = { host: address, port: originPort };
    for (const name of names) {
      const host = network.address(name);
      const relay = start(name, "plain-relay.ts", [last.host, last.port, join(directory, name), host]);
      relays.push(relay);
      last = { host, port: Number(await firstLine(relay)) };
    }
    const take = (name: string, bytes: number): Promise<unknown> => {
      const words = [last.host, last.port, `/${name}`, bytes];
      return linesUntilEnd(start(names.at(-1) as string, "take-from-relay.ts", words));
    };
    const [file, warm] = await origin.files();
    if (file === undefined) throw new Error("the origin has no file");
    if (warm !== undefined) await take(warm.name, warm.sizeBytes);
    const sentBefore = (await origin.count()).payloadBytes;
    const cpuBegan = relays.map(cpuSeconds);
    const timed = await Timed.start(network, given);
    await take(file.name, file.sizeBytes);
    const seconds = (Date.now() - timed.beganMs) / 1000;
    const { links } = timed;
    const cpu = relays.map((relay, index) => cpuSeconds(relay) - (cpuBegan[index] ?? 0));
    const wrong: string[] = [];
    for (const name of names) if ((await digestOf(join(directory, name))) !== file.sha256) wrong.push(name);
    return {
      // All relays get the last byte at about the same time.
      seconds: names.map(() => seconds),
      originBytes: (await origin.count()).payloadBytes - sentBefore,
      ...links,
      cpuSeconds: cpu,
      memoryBytes: relays.map(residentBytes),
      wrong,
    };
  } finally {
    for (const relay of relays) await relay.stop("SIGKILL");
    await origin.stop();
  }
}
