/**
 * Prometheus counters, gauges and histograms, named `headpond_<part>_<what>_<unit>[_total]`. Each process creates one
 * registry and passes it to its components.
 */

import { Counter, collectDefaultMetrics, Gauge, type Metric, Registry } from "prom-client";
import { assert } from "../base/assert.ts";

export type Labels = Readonly<Record<string, string>>;

export type Sample = { readonly labels: Labels; readonly value: number };

const constantLabels = new WeakSet<Labels>();

/** Marks labels that are created once and used on a hot path. Metrics then find their series without hashing them. */
export function constant(labels: Labels): Labels {
  constantLabels.add(labels);
  return labels;
}

const noLabels = constant({});

/** `counts` has one entry per bucket, not cumulative, and one for larger values. */
type HistogramSeries = { readonly labels: Labels; readonly counts: number[]; sum: number };

export class Metrics {
  readonly #registry: Registry;
  readonly #replaces: boolean;

  constructor(registry = new Registry(), replaces = false) {
    this.#registry = registry;
    this.#replaces = replaces;
  }

  /** Adds process metrics: CPU time, memory, open files, garbage collection and event loop lag. */
  addProcess(): void {
    collectDefaultMetrics({ register: this.#registry, prefix: "headpond_" });
  }

  /** A view of the same registry that replaces existing metrics, for a component that succeeds another. */
  replacing(): Metrics {
    return new Metrics(this.#registry, true);
  }

  /** Registers a counter and returns the function that increments it. */
  counter(name: string, help: string, labelNames: readonly string[] = []): (amount?: number, labels?: Labels) => void {
    assert(name.endsWith("_total"), `${name} is a counter: its name ends with _total`);
    this.#make(name);
    // Some counters are incremented per chunk, so increments are accumulated until the scrape where the labels allow.
    let waiting = 0;
    const waitingBy = new Map<Labels, { amount: number }>();
    const counter = new Counter({
      name,
      help,
      labelNames: [...labelNames],
      registers: [this.#registry],
      collect() {
        if (waiting > 0) this.inc(waiting);
        waiting = 0;
        for (const [labels, pending] of waitingBy) {
          this.inc(labels, pending.amount);
          pending.amount = 0;
        }
      },
    });
    return (amount = 1, labels) => {
      if (labels === undefined) waiting += amount;
      else if (constantLabels.has(labels))
        waitingBy.getOrInsertComputed(labels, () => ({ amount: 0 })).amount += amount;
      else counter.inc(labels, amount);
    };
  }

  /** A counter that is maintained elsewhere; `read` is called at each scrape. */
  total(name: string, help: string, read: () => number): void {
    this.totalVector(name, help, [], () => [{ labels: {}, value: read() }]);
  }

  /** As `total`, one value per label set. */
  totalVector(name: string, help: string, labelNames: readonly string[], read: () => Iterable<Sample>): void {
    this.#make(name);
    new Counter({
      name,
      help,
      labelNames: [...labelNames],
      registers: [this.#registry],
      collect() {
        this.reset();
        for (const { labels, value } of read()) this.inc(labels, value);
      },
    });
  }

  /** A gauge; `read` is called at each scrape. */
  gauge(name: string, help: string, read: () => number | Promise<number>): void {
    assert(!name.endsWith("_total"), `${name} is named as a counter`);
    this.#make(name);
    new Gauge({
      name,
      help,
      registers: [this.#registry],
      async collect() {
        this.set(await read());
      },
    });
  }

  /** As `gauge`, one value per label set. */
  gaugeVector(name: string, help: string, labelNames: readonly string[], read: () => Iterable<Sample>): void {
    assert(!name.endsWith("_total"), `${name} is named as a counter`);
    this.#make(name);
    new Gauge({
      name,
      help,
      labelNames: [...labelNames],
      registers: [this.#registry],
      collect() {
        this.reset();
        for (const { labels, value } of read()) this.set(labels, value);
      },
    });
  }

  /** Distribution of a value; `buckets` are upper bounds in the metric's unit. */
  histogram(
    name: string,
    help: string,
    buckets: readonly number[],
    labelNames: readonly string[] = [],
  ): (value: number, labels?: Labels) => void {
    this.#make(name);
    const all = new Map<string, HistogramSeries>();
    const ofConstant = new Map<Labels, HistogramSeries>();
    const seriesOf = (labels: Labels): HistogramSeries =>
      all.getOrInsertComputed(labelNames.map((label) => labels[label]).join("\0"), () => ({
        labels,
        counts: Array.from({ length: buckets.length + 1 }, () => 0),
        sum: 0,
      }));
    if (labelNames.length === 0) seriesOf(noLabels);
    // prom-client's histogram validates and hashes the labels of every observation, which takes microseconds.
    const get = async () => {
      const values = [...all.values()].flatMap((series) => histogramSamples(name, buckets, series));
      return { name, help, type: "histogram", aggregator: "sum", values };
    };
    this.#registry.registerMetric({ name, get } as unknown as Metric);
    return (value, labels = noLabels) => {
      let series = ofConstant.get(labels);
      if (series === undefined) {
        series = seriesOf(labels);
        if (constantLabels.has(labels)) ofConstant.set(labels, series);
      }
      let bucket = 0;
      while (bucket < buckets.length && value > (buckets[bucket] as number)) bucket++;
      series.counts[bucket] = (series.counts[bucket] as number) + 1;
      series.sum += value;
    };
  }

  #make(name: string): void {
    if (this.#replaces) this.#registry.removeSingleMetric(name);
  }

  /** The Prometheus text exposition of everything. */
  async text(): Promise<string> {
    const text = await this.#registry.metrics();
    // Stock dashboards and alerts expect the process metrics under their standard names too.
    const standard = text.match(/^(?:# \w+ )?headpond_process_.*\n/gm) ?? [];
    return text + standard.map((line) => line.replace("headpond_", "")).join("");
  }

  get contentType(): string {
    return this.#registry.contentType;
  }
}

function histogramSamples(name: string, buckets: readonly number[], { labels, counts, sum }: HistogramSeries) {
  let total = 0;
  const cumulative = counts.map((count, i) => ({
    metricName: `${name}_bucket`,
    labels: { le: buckets[i] ?? "+Inf", ...labels },
    value: (total += count),
  }));
  return [
    ...cumulative,
    { metricName: `${name}_sum`, labels, value: sum },
    { metricName: `${name}_count`, labels, value: total },
  ];
}
