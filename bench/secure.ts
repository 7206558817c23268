/**
 * Benchmark of access control: stats on a master with it on and off. The caller has a grant on a subdirectory only, so
 * every path is checked. The two sides alternate in short rounds, and each pair gives a ratio, which cancels noise.
 */

import { createHash } from "node:crypto";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round, runOutstanding } from "./lib/benchmark.ts";
import { startMaster, withDirectory } from "./lib/processes.ts";

const outstanding = 256;
const files = 1000;
/** Other people's, which a check has to pass by. */
const strangers = 500;

export const permissionsCost: Benchmark = {
  name: "secure",
  description: "cost of access control: stats with it on and off",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const stats = bySize(size, { full: 40_000, quick: 20_000, smoke: 1000 });
  const runs = bySize(size, { full: 41, quick: 21, smoke: 1 });
  for (const name of ["open", "checked"]) await mkdir(join(directory, name));
  const open = await startMaster(join(directory, "open"));
  const checked = await startMaster(join(directory, "checked"));
  const clients = [
    connect({ masters: open.address }),
    connect({ masters: checked.address, token: "hp_ann_secret" }),
  ] as const;
  try {
    await using admin = connect({ masters: checked.address });
    for (const client of [clients[0], admin]) await fill(client);
    await turnOn(admin);
    const rates: [number[], number[]] = [[], []];
    // The first round is a warm-up, and the order alternates.
    for (let i = 0; i <= runs; i++) {
      note(`stats, run ${i} of ${runs}`);
      for (const which of i % 2 === 0 ? ([0, 1] as const) : ([1, 0] as const)) {
        const { [which]: client } = clients;
        const seconds = await runOutstanding(stats, outstanding, (n) => client.stat(`/models/acme/${n % files}`));
        if (i > 0) rates[which].push(stats / seconds);
      }
    }
    const ratios = rates[1].map((rate, i) => rate / (rates[0][i] as number));
    emit({
      system: "headpond with permissions",
      metric: "stats_per_s",
      value: round(median(rates[1])),
      unit: "1/s",
      ratio: round(median(ratios)),
      against: "headpond without",
      runs,
      conditions: `${strangers} grants, ${outstanding} outstanding on one connection, ${stats} a run`,
    });
  } finally {
    await Promise.all(clients.map((client) => client.close()));
    await Promise.all([open.process.stop(), checked.process.stop()]);
  }
}

async function fill(client: HeadpondClient): Promise<void> {
  await client.mkdir("/models/acme", { recursive: true });
  await runOutstanding(files, outstanding, (n) => client.create(`/models/acme/${n}`));
}

async function turnOn(admin: HeadpondClient): Promise<void> {
  const hash = createHash("sha256").update("secret").digest("hex");
  await admin.permissions.change({
    isOn: true,
    addCredentials: ["ann", "root"].map((name) => ({ id: name, name, hash })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "read", path: "/models/acme" },
      ...Array.from({ length: strangers }, (_, n) => ({
        to: `p${n}`,
        right: "read" as const,
        path: `/models/of-${n}`,
      })),
    ],
  });
}
