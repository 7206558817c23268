/** The benchmark interface, and shared statistics helpers. */

export type BenchmarkSize = "full" | "quick" | "smoke";

/**
 * One benchmark result, printed as one line of JSON. `ratio` is `value` over the value of `against` in the same run.
 */
export type Result = {
  readonly system: string;
  readonly metric: string;
  readonly value: number;
  /** The lowest and the highest run. */
  readonly range?: readonly [number, number];
  readonly unit: string;
  readonly ratio?: number;
  /** Where systems took turns (`in-turns.ts`), `value` is their median, `ratio` the geometric mean of their ratios, and this its 95 % confidence interval. */
  readonly ratioBetween?: readonly [number, number];
  readonly against?: string;
  readonly runs: number;
  readonly conditions: string;
};

export type BenchmarkContext = {
  readonly size: BenchmarkSize;
  /** The one metric that is asked for; undefined: all. */
  readonly only: string | undefined;
  /** `--runs`, if the benchmark repeats itself. */
  readonly runs?: number;
  /** The values of the benchmark's own options. */
  readonly options?: Readonly<Record<string, string | boolean | undefined>>;
  readonly emit: (result: Result) => void;
  /** Progress, for people. */
  readonly note: (text: string) => void;
};

export type Benchmark = {
  readonly name: string;
  readonly description: string;
  /** It takes minutes at any size, so `--smoke` runs it only if it is named. */
  readonly isAlwaysSlow?: boolean;
  /** It takes `--runs` from its context, so that the runs share their set-up. */
  readonly repeatsItself?: boolean;
  /** Command-line options of its own, by name. */
  readonly options?: Readonly<Record<string, { readonly type: "string" | "boolean"; readonly usage: string }>>;
  run(context: BenchmarkContext): Promise<void>;
};

/**
 * A smoke run (`run.ts --smoke`): results are not judged and tests run alongside, so load generators use one client
 * with pauses. Child programs get the same flag.
 */
export const isSmoke = process.argv.includes("--smoke");
const smokePauseMs = 10;

/** The number of concurrent client loops for a figure that needs `count`. */
export function concurrencyOf(count: number): number {
  return isSmoke ? 1 : count;
}

/** The pause between two requests of a client loop. */
export async function breathe(): Promise<void> {
  if (isSmoke) await new Promise((done) => setTimeout(done, smokePauseMs));
}

export function bySize<T>(size: BenchmarkSize, choices: Readonly<Record<BenchmarkSize, T>>): T {
  return choices[size];
}

export function median(values: readonly number[]): number {
  const sorted = values.toSorted((a, b) => a - b);
  const middle = sorted.length >> 1;
  return sorted.length % 2 === 1
    ? (sorted[middle] as number)
    : ((sorted[middle - 1] as number) + (sorted[middle] as number)) / 2;
}

export function percentile(values: readonly number[], share: number): number {
  const sorted = values.toSorted((a, b) => a - b);
  return sorted[Math.min(sorted.length - 1, Math.floor(share * sorted.length))] ?? Number.NaN;
}

/** Three significant digits: more would be noise. */
export function round(value: number): number {
  return value === 0 ? 0 : Number(value.toPrecision(3));
}

/** The figure of several runs. Only such a result can be published. */
export function summary(values: readonly number[]): Required<Pick<Result, "value" | "range" | "runs">> {
  const range = [round(Math.min(...values)), round(Math.max(...values))] as const;
  return { value: round(median(values)), range, runs: values.length };
}

/** A line for each peer, with the ratio to its value; one without a ratio if there is no peer. */
export function emitBeside(emit: BenchmarkContext["emit"], result: Result, peers: ReadonlyMap<string, number>): void {
  const rounded = { ...result, value: round(result.value) };
  if (peers.size === 0) emit(rounded);
  for (const [against, value] of peers) emit({ ...rounded, ratio: round(result.value / value), against });
}

/**
 * Runs `task(0) ... task(count - 1)`, `outstanding` of them at once.
 * @returns seconds
 */
export async function runOutstanding(
  count: number,
  outstanding: number,
  task: (index: number) => Promise<unknown>,
): Promise<number> {
  const began = performance.now();
  let next = 0;
  const loop = async (): Promise<void> => {
    while (next < count) await task(next++);
  };
  await Promise.all(Array.from({ length: Math.min(outstanding, count) }, loop));
  return (performance.now() - began) / 1000;
}
