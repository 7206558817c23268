/** The tables of other pages that follow from the figures of docs/benchmarks.md. */

import { GiB, MiB } from "../../base/units.ts";
import { measuredRow, medianOf, numberOf } from "./benchmark-tables.ts";
import { table } from "./markdown.ts";

/** The label, benchmark, metric and reference of each row, and the README's name for that reference. */
const highlights = [
  ["96 MiB onto 8 cold nodes; links and bucket of 20 MB/s", "start", "eight_nodes", "s5cmd", "s5cmd on each"],
  [
    "1 GiB into the memory of 3 cold nodes; links and origin of 300 MB/s",
    "distribute",
    "seconds_fast_links_just_started",
    "direct",
    "curl on each",
  ],
  [
    "Origin traffic for 8 nodes, over file size",
    "distribute",
    "origin_amplification_8",
    "super-seeding",
    "BitTorrent, super-seeding",
  ],
  ["2 GiB onto one cold node, by HTTPS", "start", "files_https", "s5cmd", "s5cmd"],
  ["A second start on a node, 2 GiB", "start", "files_https_second_pod", "cat", "Files already on the host"],
  ["From `publish` until vLLM answers with new weights", "reload", "first_new_answer", "restart", "With a restart"],
  ["Bytes on a paid link, BF16 weights", "encoding", "paid_entry_worker", "model size", "Model size"],
  ["Alias switches, three masters", "journal-peers", "alias_per_s", "etcd", "etcd, puts"],
  ["Commits of small files, three masters", "journal-peers", "file_per_s", "alluxio-raft", "Alluxio"],
  ["From `kill -9` of the leader to the next alias switch", "journal-peers", "kill_ms", "etcd-tuned", "etcd, tuned"],
] as const;

const linkGigabits = [25, 100];
/** The memory limit for which `automaticThreads` allows one thread. */
const bytesPerThread = 150 * MiB;

export function readmeFigures(page: string): string {
  const rows = highlights.map(([label, benchmark, metric, reference, name]) => {
    const { value, referenceValue = "" } = measuredRow(page, benchmark, metric, reference);
    return [label, medianOf(value), `${name}: ${medianOf(referenceValue)}`];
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
