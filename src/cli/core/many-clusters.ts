/**
 * Queries all clusters of `--clusters` concurrently and shows the results in one table. A cluster that times out gets a
 * row with the reason and does not delay the others. The same command code serves one cluster or many.
 */

import { HeadpondError, partlyDone, toHeadpondError } from "../../base/errors.ts";
import type { NamedCluster } from "./clusters-file.ts";
import { Context } from "./context.ts";
import type { Column, Output } from "./output.ts";

export type ClusterAnswer<T> = { readonly cluster: string } & (
  | { readonly answer: T }
  | { readonly error: HeadpondError }
);

export type ClusterQuery<T, Row> = {
  /** Queries the cluster of the given context. */
  readonly ask: (context: Context) => Promise<T>;
  /** Prints the result of a single cluster. */
  readonly show: (answer: T) => void;
  /** Converts a result to rows of the combined table. */
  readonly rows: (answer: T) => readonly Row[];
  readonly columns: readonly Column<Row>[];
  /** Sorts the rows of all clusters. Default: grouped by cluster. */
  readonly order?: (a: Row, b: Row) => number;
};

const unavailable = 4;

/** Prints the result of one or all clusters. Returns the exit code: 5 if some failed, 4 if all did. */
export async function queryClusters<T, Row>(context: Context, query: ClusterQuery<T, Row>): Promise<number> {
  const clusters = context.clusters();
  if (clusters === undefined) {
    const answer = await query.ask(context);
    context.output.result(answer, () => query.show(answer));
    return 0;
  }
  const answers = await askAll(context, clusters, query.ask);
  context.output.result(answers, () => showAnswers(context.output, answers, query));
  const missing = answers.filter((one) => "error" in one).length;
  return missing === 0 ? 0 : missing === answers.length ? unavailable : partlyDone;
}

/** Returns results in the order of `clusters`. Fails only if the command is interrupted. */
async function askAll<T>(
  { flags, signal }: Context,
  clusters: readonly NamedCluster[],
  ask: (context: Context) => Promise<T>,
): Promise<readonly ClusterAnswer<T>[]> {
  const answers = clusters.map(async (cluster): Promise<ClusterAnswer<T>> => {
    const { name, timeoutMs } = cluster;
    const context = new Context({ timeout: `${timeoutMs}ms`, ...flags }, signal, cluster);
    try {
      return { cluster: name, answer: await ask(context) };
    } catch (error) {
      return { cluster: name, error: toHeadpondError(error) };
    } finally {
      await context.close();
    }
  });
  const all = await Promise.all(answers);
  signal.throwIfAborted();
  return all;
}

export function showAnswers<T, Row>(
  output: Output,
  answers: readonly ClusterAnswer<T>[],
  { rows, columns, order }: Pick<ClusterQuery<T, Row>, "rows" | "columns" | "order">,
): void {
  type Line = { readonly cluster: string; readonly row?: Row; readonly error?: HeadpondError };
  const answered = answers.flatMap((one): readonly Line[] =>
    "error" in one ? [] : rows(one.answer).map((row) => ({ cluster: one.cluster, row })),
  );
  if (order !== undefined) answered.sort((a, b) => order(a.row as Row, b.row as Row));
  // Every cluster gets a row, even if its result is empty.
  const others = answers.filter(({ cluster }) => !answered.some((line) => line.cluster === cluster));
  const hasMissing = others.some((one) => "error" in one);
  const reason: Column<Line> = {
    title: "NO ANSWER",
    value: ({ error }) => (error === undefined ? "" : `${error.message} (${error.code})`),
  };
  output.table(
    [...answered, ...others],
    [
      { title: "CLUSTER", value: ({ cluster }) => cluster },
      ...columns.map(({ value, ...column }) => ({
        ...column,
        value: ({ row }: Line) => (row === undefined ? "-" : value(row)),
      })),
      ...(hasMissing ? [reason] : []),
    ],
  );
}
