/** The tables of other pages that follow from the figures of docs/benchmarks.md. */

import { GiB, MiB } from "../../base/units.ts";
import { measuredRow, numberOf } from "./benchmark-tables.ts";
import { table } from "./markdown.ts";

const highlights = [
  ["Load onto 8 workers, share of the links' 20 MB/s", "distribute", "efficiency_8", "BitTorrent"],
  ["Origin traffic of that load, over file size", "distribute", "origin_amplification_8", "BitTorrent"],
  [
    "Share of 300 MB/s on 3 workers, where the VM is the limit",
    "distribute",
    "efficiency_fast_links_just_started",
    "Plain relays",
  ],
  ["Bytes on a paid link, BF16 weights", "encoding", "paid_entry_worker", "Model size"],
  ["Durable metadata writes, three masters", "journal-peers", "creates_per_s", "etcd"],
  ["Leader failover after `kill -9`", "journal-peers", "kill_ms", "etcd, tuned"],
] as const;

const linkGigabits = [25, 100];
/** The memory limit for which `automaticThreads` allows one thread. */
const bytesPerThread = 150 * MiB;

export function readmeFigures(page: string): string {
  const rows = highlights.map(([label, benchmark, metric, reference]) => {
    const { value, referenceValue } = measuredRow(page, benchmark, metric);
    return [label, value, `${reference}: ${referenceValue}`];
  });
  return table(["Measurement", "Headpond", "Compared in the same run"], rows);
}

export function nodeSizes(page: string): string {
  const cores = (metric: string): number[] => {
    const secondsPerGb = numberOf(measuredRow(page, "load-unshaped", metric).value);
    return linkGigabits.map((gigabits) => Math.ceil((secondsPerGb * gigabits) / 8));
  };
  const memory = (count: number): string => `${Math.ceil((count * bytesPerThread) / GiB)} GiB`;
  const plain = cores("cpu_s_per_gb");
  const tls = cores("cpu_s_per_gb_tls");
  return table(
    ["To fill a link of", ...linkGigabits.map((gigabits) => `${gigabits} Gbit/s`)],
    [
      ["Cores, without TLS", ...plain.map(String)],
      ["Cores, with TLS", ...tls.map(String)],
      ["Memory of the process, without TLS", ...plain.map(memory)],
      ["Memory of the process, with TLS", ...tls.map(memory)],
      ["Drives, if the model fits into memory", "One", "One"],
      ["Drives, if it does not", "3.2 GB/s of sustained writes", "12.5 GB/s, as one striped volume"],
    ],
  );
}
