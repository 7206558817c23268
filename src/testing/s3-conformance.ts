/**
 * Runs a public suite against the S3 gateway: versitygw's own tests, in a small wrapper program
 * (`processes/go/versitygw-suite`). Each runs in its own process, because a failing test may end the others.
 * gateway/s3/testdata/conformance.txt lists those that pass, and docs/internals/interfaces.md explains the others.
 */

import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { startMemoryGateways } from "./memory/gateways.ts";

const testTimeoutMs = 60_000;
/** Concurrent loops, each with its own buckets, because the suite always uses the same bucket names. */
const loops = 2;

/** `quick`: the part that every run of the tests has time for. */
export function conformanceTests(which: "quick" | "all"): readonly string[] {
  const list = new URL("../gateway/s3/testdata/conformance.txt", import.meta.url);
  const lines = readFileSync(list, "utf8").trim().split("\n").slice(1);
  return lines.filter((line) => which === "all" || line.startsWith("*")).map((line) => line.slice(2));
}

/** Returns the reason for each failed test. */
export async function runConformanceTests(binary: string, names: readonly string[]): Promise<readonly string[]> {
  const failures: string[] = [];
  const left = [...names];
  const loop = async (): Promise<void> => {
    const { s3, client, close } = await startMemoryGateways({ s3Root: "/models" });
    try {
      for (let name = left.shift(); name !== undefined; name = left.shift()) {
        const failure = await runTest(binary, s3, name);
        if (failure !== undefined) failures.push(`${name}: ${failure}`);
        // A test's leftovers would disturb the next one.
        for await (const { path } of client.list("/models")) await client.remove(path, { recursive: true });
      }
    } finally {
      await close();
    }
  };
  await Promise.all(Array.from({ length: loops }, loop));
  return failures;
}

/** Undefined: it has passed. */
function runTest(binary: string, endpoint: string, name: string): Promise<string | undefined> {
  const args = [endpoint, "headpond", "headpond", name];
  // Certificates of the machine's own are an error to its SDK.
  const { AWS_CA_BUNDLE: _, ...environment } = process.env;
  const env = { ...environment, NO_PROXY: "127.0.0.1" };
  return new Promise((resolve, reject) => {
    const child = spawn(binary, args, { env, cwd: tmpdir(), timeout: testTimeoutMs, killSignal: "SIGKILL" });
    let text = "";
    const add = (piece: Buffer): void => {
      text += piece.toString();
    };
    child.stdout.on("data", add);
    child.stderr.on("data", add);
    child.once("error", reject);
    child.once("close", (code) => resolve(code === 0 && text.includes("PASS") ? undefined : text.slice(0, 2000)));
  });
}
