/** Journal metrics. */

import type { Metrics } from "../../io/metrics.ts";
import type { JournalStatus } from "../journal.ts";

export type JournalGauges = {
  readonly queuedBytes: () => number;
  readonly status: () => JournalStatus;
};

export type JournalCounts = {
  readonly durable: (entries: number, durationMs: number) => void;
  readonly applied: (bytes: number) => void;
};

/** The range covers a local disk up to a distant bucket. */
const flushBuckets = [0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1, 3, 10];

export function journalMetrics(metrics: Metrics, { queuedBytes, status }: JournalGauges): JournalCounts {
  const addEntries = metrics.counter("headpond_journal_entries_total", "Entries made durable.");
  const addBytes = metrics.counter("headpond_journal_bytes_total", "Bytes of commands that were applied.");
  const observe = metrics.histogram(
    "headpond_journal_flush_seconds",
    "Time from writing a batch until it is durable.",
    flushBuckets,
  );
  metrics.gauge("headpond_journal_queued_bytes", "Bytes of pending proposals.", queuedBytes);
  metrics.gauge("headpond_journal_term", "Term or epoch of the log.", () => status().term);
  metrics.gauge("headpond_journal_leader", "1 on the master that leads.", () => (status().role === "leader" ? 1 : 0));
  metrics.gauge("headpond_journal_commit_index", "Highest index known to be committed.", () => status().commitIndex);
  metrics.gauge("headpond_journal_applied_index", "Highest applied index.", () => status().appliedIndex);
  return {
    durable: (entries, durationMs) => {
      addEntries(entries);
      observe(durationMs / 1000);
    },
    applied: (bytes) => addBytes(bytes),
  };
}
