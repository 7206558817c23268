/**
 * Hides the names of mounts, stores, budgets and webhooks in a Prometheus text exposition. Series that differ only in
 * such names are merged, so every metric and every alert on it keeps working. Pure.
 */

const namingLabels = /([{,](?:mount|store|budget|hook|path|model|policy|team|alias))="(?:[^"\\]|\\.)*"/g;

/** Merged counters and histograms are summed. Merged gauges take the maximum, which is the value that alerts need. */
export function redactMetrics(text: string): string {
  const lines: string[] = [];
  /** Position in `lines` and value of each merged series. */
  const merged = new Map<string, { readonly at: number; value: number }>();
  let isGauge = false;
  for (const line of text.split("\n")) {
    if (line.startsWith("# TYPE ")) isGauge = line.endsWith(" gauge");
    const space = line.lastIndexOf(" ");
    const series = line.slice(0, space).replace(namingLabels, '$1="hidden"');
    if (line.startsWith("#") || !series.includes('="hidden"')) {
      lines.push(line);
      continue;
    }
    const value = Number(line.slice(space + 1).replace("Inf", "Infinity"));
    const known = merged.get(series);
    const entry = known ?? { at: lines.length, value };
    if (known !== undefined) known.value = isGauge ? Math.max(known.value, value) : known.value + value;
    merged.set(series, entry);
    lines[entry.at] = `${series} ${String(entry.value).replace("Infinity", "Inf")}`;
  }
  return lines.join("\n");
}
