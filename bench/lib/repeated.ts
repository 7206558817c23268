/** `--runs N`: repeats a whole benchmark, and reports the median of each of its results. */

import { type Benchmark, median, type Result, round, summary } from "./benchmark.ts";

export function repeated(benchmark: Benchmark, count: number | undefined): Benchmark {
  if (count === undefined) return benchmark;
  if (benchmark.repeatsItself) return { ...benchmark, run: (context) => benchmark.run({ ...context, runs: count }) };
  return {
    ...benchmark,
    async run(context) {
      const results: Result[] = [];
      const emit = (result: Result): void => {
        context.note(`${result.metric} of ${result.system}: ${result.value}`);
        results.push(result);
      };
      for (let run = 1; run <= count; run++) {
        context.note(`run ${run} of ${count}`);
        await benchmark.run({ ...context, emit });
      }
      const groups = Map.groupBy(results, ({ system, metric, against }) => JSON.stringify([system, metric, against]));
      for (const group of groups.values()) context.emit(medianResult(group));
    },
  };
}

/** A confidence interval holds only for its own run, so the result has none. */
function medianResult(results: readonly Result[]): Result {
  const { ratioBetween: _, ...first } = results[0] as Result;
  const ratios = results.flatMap(({ ratio }) => ratio ?? []);
  return {
    ...first,
    value: round(median(results.map(({ value }) => value))),
    range: summary(results.flatMap(({ range, value }) => range ?? value)).range,
    runs: results.reduce((sum, { runs }) => sum + runs, 0),
    ...(ratios.length > 0 && { ratio: round(median(ratios)) }),
  };
}
