/** Reads the speed of the machine's network interfaces from sysfs (the kernel's ABI/testing/sysfs-class-net). */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

/**
 * The total of the physical interfaces that are up. Undefined if there is none, as in a pod, or if one does not state
 * its speed, as in many virtual machines.
 */
export function linkBytesPerSecond(root = "/sys/class/net"): number | undefined {
  const attribute = (name: string, file: string): string => readFileSync(join(root, name, file), "utf8").trim();
  try {
    const megabits = readdirSync(root)
      .filter((name) => existsSync(join(root, name, "device")) && attribute(name, "operstate") === "up")
      .map((name) => Number(attribute(name, "speed")));
    if (megabits.length === 0 || !megabits.every((each) => each > 0)) return undefined;
    return (megabits.reduce((sum, each) => sum + each) * 1e6) / 8;
  } catch {
    return undefined;
  }
}
