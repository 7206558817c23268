/**
 * Prometheus counters, gauges and histograms, named `headpond_<part>_<what>_<unit>[_total]`. Each process creates one
 * registry and passes it to its components.
 */

import { Counter, collectDefaultMetrics, Gauge, Histogram, Registry } from "prom-client";
import { assert } from "../base/assert.ts";

export type Labels = Readonly<Record<string, string>>;

export type Sample = { readonly labels: Labels; readonly value: number };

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
    // Some counters are incremented per chunk, so unlabelled increments are accumulated until the scrape.
    let waiting = 0;
    const counter = new Counter({
      name,
      help,
      labelNames: [...labelNames],
      registers: [this.#registry],
      collect() {
        if (waiting > 0) this.inc(waiting);
        waiting = 0;
      },
    });
    return (amount = 1, labels) => {
      if (labels === undefined) waiting += amount;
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
    const histogram = new Histogram({
      name,
      help,
      buckets: [...buckets],
      labelNames: [...labelNames],
      registers: [this.#registry],
    });
    return (value, labels) => (labels === undefined ? histogram.observe(value) : histogram.observe(labels, value));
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
