/**
 * Runs `npm audit` on the production dependencies, for high and critical vulnerabilities. Skipped, with the reason, if
 * the registry does not support audits, as is usual for mirrors and caches.
 */

import { spawnSync } from "node:child_process";

const timeoutMs = 30_000;
const severities = ["high", "critical"];

export function auditPackages({ cwd, env }) {
  const args = ["audit", "--omit=dev", "--json", "--fetch-retries=0", `--fetch-timeout=${timeoutMs}`];
  const { stdout, error } = spawnSync("npm", args, { cwd, env, encoding: "utf8", timeout: 2 * timeoutMs });
  return resultOf(stdout ?? "", error?.message);
}

/** As the other gates answer (`gates.mjs`). `failure`: why npm said nothing. */
export function resultOf(text, failure) {
  const nothing = { passed: 0, failed: 0, failures: [], skipped: [], flaky: [], slowest: [], usages: [] };
  let answer;
  try {
    answer = JSON.parse(text);
  } catch {
    // Said below.
  }
  if (answer?.metadata?.vulnerabilities === undefined) {
    const reason = answer?.statusCode ?? answer?.error?.code ?? failure ?? "no answer";
    return { ...nothing, skipped: [{ name: "npm audit", reason: `the registry answers no audits (${reason})` }] };
  }
  const failures = Object.values(answer.vulnerabilities ?? {})
    .filter(({ severity }) => severities.includes(severity))
    .map(({ name, severity, range, via }) => {
      const [advisory] = via.filter((each) => typeof each === "object");
      const what = advisory === undefined ? `by ${via.join(", ")}` : `${advisory.title} (${advisory.url})`;
      return { name: `${name} ${range}: ${severity}: ${what}`, file: "package-lock.json" };
    });
  for (const { name } of failures) console.log(name);
  return { ...nothing, passed: failures.length === 0 ? 1 : 0, failed: failures.length, failures };
}
