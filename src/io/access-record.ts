/**
 * `access.json`: the last access setting that a master or worker knew, so that a restart cannot lower it
 * (docs/formats/access.md).
 */

import { errnoOf } from "../base/errors.ts";
import { type Disk, readFully, replaceFile, unlinkIfThere } from "./disk/disk.ts";

export const accessRecordName = "access.json";
const recordBytesMax = 4096;

export type AccessRecord = {
  /** Policy versions are comparable only within one cluster. Absent if the cluster is unknown. */
  readonly clusterId?: string | undefined;
  readonly isOn: boolean;
  readonly version: number;
};

/** Undefined if there is no record. An unreadable one counts as "on" until a master says otherwise. */
export async function readAccessRecord(disk: Disk, directory: string): Promise<AccessRecord | undefined> {
  const unreadable = { isOn: true, version: 0 };
  try {
    const file = await disk.open(`${directory}/${accessRecordName}`, "read");
    const buffer = Buffer.alloc(recordBytesMax);
    let length: number;
    try {
      length = await readFully(file, buffer, 0);
    } finally {
      await file.close();
    }
    const { format, clusterId, isOn, version } = JSON.parse(buffer.toString("utf8", 0, length)) as Record<
      string,
      unknown
    >;
    if (format !== 1 || typeof isOn !== "boolean" || typeof version !== "number") return unreadable;
    return { isOn, version, ...(typeof clusterId === "string" ? { clusterId } : {}) };
  } catch (error) {
    return errnoOf(error) === "ENOENT" ? undefined : unreadable;
  }
}

/** Durable when it resolves. If "on" cannot be written, as on a full disk, an older "off" is removed. */
export async function writeAccessRecord(disk: Disk, directory: string, record: AccessRecord): Promise<void> {
  const path = `${directory}/${accessRecordName}`;
  try {
    await replaceFile(disk, path, Buffer.from(`${JSON.stringify({ format: 1, ...record })}\n`));
  } catch (error) {
    if (record.isOn && (await readAccessRecord(disk, directory))?.isOn === false) await unlinkIfThere(disk, path);
    throw error;
  }
}
