/** The memory that this process holds, without its garbage. */

import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

export function liveMemory(): NodeJS.MemoryUsage {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as () => void;
  collect();
  // Another thread frees the dead buffers, and may be late on a busy machine. The next collection waits for it.
  collect();
  return process.memoryUsage();
}
