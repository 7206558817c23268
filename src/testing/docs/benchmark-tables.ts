/**
 * Reads and fills the tables of docs/benchmarks.md. The page itself says what to measure. A row has the cells
 *
 *     | figure | value | REFERENCE: its value | ratio | runs | `COMMAND`: `METRIC` |
 *
 * of which people write the figure, the reference's name (optional) and the last cell. ``METRIC` of `SYSTEM`` chooses
 * another system than `headpond`.
 */

/** The fields of a benchmark's result (`bench/lib/benchmark.ts`) that the tables show. */
export type ShownResult = {
  readonly system: string;
  readonly metric: string;
  readonly value: number;
  readonly unit: string;
  readonly runs: number;
};

export type Row = Record<
  "figure" | "value" | "reference" | "ratio" | "runs" | "source" | "command" | "metric",
  string
> &
  Record<"referenceValue" | "system", string | undefined>;

export const benchmarksPage = new URL("../../../docs/benchmarks.md", import.meta.url);
export const runsMin = 3;
const bytePrefixes = ["", "k", "M", "G", "T"];
const rowPattern =
  /^\| (?<figure>[^|]+) \| ?(?<value>[^|]*) \| ?(?<reference>[^|]*?)(?:: (?<referenceValue>[^|]*))? \| ?(?<ratio>[^|]*) \| ?(?<runs>[^|]*) \| (?<source>`(?<command>[^`]+)`: `(?<metric>[^`]+)`(?: of `(?<system>[^`]+)`)?) \|$/gm;

export function rowsOf(page: string): Row[] {
  return Array.from(page.matchAll(rowPattern), ({ groups }) => groups as Row);
}

/** The arguments of `npm run bench` that the rows name, each once. */
export function commandsOf(page: string): string[] {
  return [...new Set(rowsOf(page).map(({ command }) => command))];
}

export function benchmarkOf(command: string): string {
  return command.split(" ")[0] as string;
}

/** The first row of a metric. Throws if it is missing or empty. */
export function measuredRow(page: string, benchmark: string, metric: string): Row {
  const row = rowsOf(page).find((each) => benchmarkOf(each.command) === benchmark && each.metric === metric);
  if (row === undefined || row.value === "") {
    throw new Error(`docs/benchmarks.md has no figure for ${metric} of ${benchmark}: run npm run bench -- --publish`);
  }
  return row;
}

/** Rewrites all rows from the results of their commands. Others become empty, so that no old figure passes for a new one. */
export function fillRows(
  page: string,
  resultsOf: (command: string) => readonly ShownResult[],
): { text: string; problems: string[] } {
  const problems: string[] = [];
  const text = page.replaceAll(rowPattern, (...match: unknown[]) => {
    const row = match.at(-1) as Row;
    let cells = ["", row.reference, "", ""];
    try {
      cells = measuredCells(row, resultsOf(row.command));
    } catch (error) {
      problems.push(`${row.source} ${(error as Error).message}`);
    }
    return `|${[row.figure, ...cells, row.source].map((cell) => (cell === "" ? " " : ` ${cell} `)).join("|")}|`;
  });
  return { text, problems };
}

function measuredCells({ metric, reference, system = "headpond" }: Row, results: readonly ShownResult[]): string[] {
  const resultOf = (name: string): ShownResult => {
    const result = results.find((each) => each.metric === metric && each.system === name);
    if (result === undefined || !Number.isFinite(result.value)) throw new Error(`has no result for ${name}`);
    if (result.runs < runsMin) throw new Error(`needs ${runsMin} runs of ${name}, but has ${result.runs}`);
    return result;
  };
  const own = resultOf(system);
  if (reference === "") return [formatValue(own), "", "", String(own.runs)];
  const other = resultOf(reference);
  const ratio = ratioOf(formatValue(own), formatValue(other));
  return [formatValue(own), `${reference}: ${formatValue(other)}`, ratio, String(Math.min(own.runs, other.runs))];
}

/** Divides the values as they are printed, so that a reader gets the same result. */
export function ratioOf(value: string, referenceValue: string): string {
  return formatRatio(numberOf(value) / numberOf(referenceValue));
}

/** The number in a cell, with multiples of bytes expanded. */
export function numberOf(cell: string): number {
  const prefix = / ([kMGT])B/.exec(cell)?.[1] ?? "";
  return Number.parseFloat(cell.replaceAll(",", "")) * 1000 ** bytePrefixes.indexOf(prefix);
}

function formatValue({ value, unit }: ShownResult): string {
  if (unit === "1" || unit === "ratio") return formatRatio(value);
  if (unit === "1/s") return `${threeDigits(value)}/s`;
  if (unit === "B" || unit === "B/s") {
    const power = Math.min(4, Math.max(0, Math.floor(Math.log10(value) / 3)));
    return `${threeDigits(value / 1000 ** power)} ${bytePrefixes[power]}${unit}`;
  }
  return `${threeDigits(value)} ${unit === "us" ? "µs" : unit}`;
}

function formatRatio(value: number): string {
  if (value >= 10) return threeDigits(value);
  return value >= 1 ? value.toFixed(2) : value.toPrecision(2);
}

function threeDigits(value: number): string {
  return value.toLocaleString("en-US", { maximumSignificantDigits: 3 });
}
