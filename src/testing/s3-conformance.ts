/**
 * A public suite against the S3 gateway: versitygw's own tests, in a program of ours (`processes/go/versitygw-suite`). Each runs in a process of its
 * own, because one that fails may take the others with it. Which of them hold here is in gateway/s3/testdata/conformance.txt, why the others
 * do not in docs/reference/s3-api.md.
 */

import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { startMemoryGateways } from "./memory/gateways.ts";

const testTimeoutMs = 60_000;
/** Of buckets each: the suite calls them all the same. */
const lanes = 2;

/** `quick`: the part that every run of the tests has time for. */
export function conformanceTests(which: "quick" | "all"): readonly string[] {
  const list = new URL("../gateway/s3/testdata/conformance.txt", import.meta.url);
  const lines = readFileSync(list, "utf8").trim().split("\n").slice(1);
  return lines.filter((line) => which === "all" || line.startsWith("*")).map((line) => line.slice(2));
}

/** Of each test that fails, why. */
export async function runConformanceTests(binary: string, names: readonly string[]): Promise<readonly string[]> {
  const failures: string[] = [];
  const left = [...names];
  const lane = async (): Promise<void> => {
    const { s3, client, close } = await startMemoryGateways({ s3Root: "/models" });
    try {
      for (let name = left.shift(); name !== undefined; name = left.shift()) {
        const failure = await runTest(binary, s3, name);
        if (failure !== undefined) failures.push(`${name}: ${failure}`);
        // What a test leaves is in the way of the next one.
        for await (const { path } of client.list("/models")) await client.remove(path, { recursive: true });
      }
    } finally {
      await close();
    }
  };
  await Promise.all(Array.from({ length: lanes }, lane));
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
