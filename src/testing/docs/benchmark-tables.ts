/**
 * Reads and fills the tables of docs/benchmarks.md. The page itself says what to measure. A row has the cells
 *
 *     | figure | value (range) | REFERENCE: its value (range) | ratio | `COMMAND`: `METRIC` |
 *
 * of which people write the figure, the reference's name (optional) and the last cell. ``METRIC` of `SYSTEM`` chooses
 * another system than `headpond`. A row without a command has that of the row above.
 */

/** The fields of a benchmark's result (`bench/lib/benchmark.ts`) that the tables show. */
export type ShownResult = {
  readonly system: string;
  readonly metric: string;
  readonly value: number;
  readonly range?: readonly [number, number];
  readonly unit: string;
  readonly runs: number;
};

export type Row = Record<"figure" | "value" | "reference" | "ratio" | "source" | "command" | "metric", string> &
  Record<"referenceValue" | "system", string | undefined>;

export const benchmarksPage = new URL("../../../docs/benchmarks.md", import.meta.url);
/** Unless the command, which readers see, asks for another number. */
const usualRunsMin = 3;
const bytePrefixes = ["", "k", "M", "G", "T"];
const rowPattern =
  /^\| (?<figure>[^|]+) \| ?(?<value>[^|]*) \| ?(?<reference>[^|]*?)(?:: (?<referenceValue>[^|]*))? \| ?(?<ratio>[^|]*) \| (?<source>(?:`(?<command>[^`]+)`: )?`(?<metric>[^`]+)`(?: of `(?<system>[^`]+)`)?) \|$/gm;

export function rowsOf(page: string): Row[] {
  let command = "";
  return Array.from(page.matchAll(rowPattern), ({ groups }) => {
    command = groups?.["command"] ?? command;
    return { ...(groups as Row), command };
  });
}

/** The arguments of `npm run bench` that the rows name, each once. */
export function commandsOf(page: string): string[] {
  return [...new Set(rowsOf(page).map(({ command }) => command))];
}

export function benchmarkOf(command: string): string {
  return command.split(" ")[0] as string;
}

/** The first row of a metric, or the one with this reference. Throws if it is missing or empty. */
export function measuredRow(page: string, benchmark: string, metric: string, reference?: string): Row {
  const row = rowsOf(page).find(
    (each) =>
      benchmarkOf(each.command) === benchmark &&
      each.metric === metric &&
      each.reference === (reference ?? each.reference),
  );
  if (row === undefined || row.value === "") {
    throw new Error(`docs/benchmarks.md has no figure for ${metric} of ${benchmark}: run npm run bench -- --publish`);
  }
  return row;
}

/**
 * Rewrites rows from the results of their commands. A row that lacks its result becomes empty, so that no old figure
 * passes for a new one. `resultsOf` returns undefined for a command that was not measured again, whose rows remain.
 */
export function fillRows(
  page: string,
  resultsOf: (command: string) => readonly ShownResult[] | undefined,
): { text: string; problems: string[] } {
  const problems: string[] = [];
  const rows = rowsOf(page);
  const text = page.replaceAll(rowPattern, (line) => {
    const row = rows.shift() as Row;
    const results = resultsOf(row.command);
    if (results === undefined) return line;
    let cells = ["", row.reference, ""];
    try {
      cells = measuredCells(row, results);
    } catch (error) {
      problems.push(`${row.command}: ${row.metric} ${(error as Error).message}`);
    }
    return `|${[row.figure, ...cells, row.source].map((cell) => (cell === "" ? " " : ` ${cell} `)).join("|")}|`;
  });
  return { text, problems };
}

function measuredCells(row: Row, results: readonly ShownResult[]): string[] {
  const { command, metric, reference, system = "headpond" } = row;
  const runsMin = Number(/--runs (\d+)/.exec(command)?.[1] ?? usualRunsMin);
  const cellOf = (name: string): string => {
    const result = results.find((each) => each.metric === metric && each.system === name);
    if (result === undefined || !Number.isFinite(result.value)) throw new Error(`has no result for ${name}`);
    if (result.runs < runsMin) throw new Error(`needs ${runsMin} runs of ${name}, but has ${result.runs}`);
    if (result.range === undefined) throw new Error(`has no range for ${name}`);
    return formatCell(result, result.range);
  };
  const own = cellOf(system);
  if (reference === "") return [own, "", ""];
  const other = cellOf(reference);
  return [own, `${reference}: ${other}`, ratioOf(own, other)];
}

/** A cell without its range. */
export function medianOf(cell: string): string {
  return cell.replace(/ \(.*/, "");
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

/** The range has the unit of the value, and is left out if all runs agree. */
function formatCell({ value, unit }: ShownResult, range: readonly [number, number]): string {
  const isRatio = unit === "1" || unit === "ratio";
  const power = unit === "B" || unit === "B/s" ? Math.min(4, Math.max(0, Math.floor(Math.log10(value) / 3))) : 0;
  const [median, low, high] = [value, ...range].map((each) =>
    (isRatio ? formatRatio : threeDigits)(each / 1000 ** power),
  );
  const suffix = isRatio ? "" : unit === "1/s" ? "/s" : ` ${bytePrefixes[power]}${unit === "us" ? "µs" : unit}`;
  return `${median}${suffix}${low === high ? "" : ` (${low}${range[0] < 0 ? " to " : "–"}${high})`}`;
}

function formatRatio(value: number): string {
  if (value >= 10) return threeDigits(value);
  return value >= 1 ? value.toFixed(2) : value.toPrecision(2);
}

function threeDigits(value: number): string {
  return value.toLocaleString("en-US", { maximumSignificantDigits: 3 });
}
