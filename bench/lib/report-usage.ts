/** For `node --import`: when the program exits, writes the CPU seconds of its main thread and its peak memory to `$USAGE_FILE`. */

import { writeFileSync } from "node:fs";
import { isMainThread } from "node:worker_threads";

if (isMainThread) {
  const before = process.threadCpuUsage();
  process.on("exit", () => {
    const { user, system } = process.threadCpuUsage(before);
    writeFileSync(process.env["USAGE_FILE"] ?? "", `${(user + system) / 1e6} ${process.resourceUsage().maxRSS / 1024}`);
  });
}
