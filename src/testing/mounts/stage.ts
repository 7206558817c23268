/** The interface on which the checker's programs run: two writable mounts of one directory, simulated or real. */

export type MountName = "A" | "B";

export const openFlags = {
  readOnly: 0,
  writeOnly: 1,
  readWrite: 2,
  create: 0o100,
  exclusive: 0o200,
  truncate: 0o1000,
  append: 0o2000,
  dataSync: 0o10000,
} as const;

/** Paths are relative to the mount. */
export type SystemCalls = {
  open(path: string, flags: number): number;
  /** The whole file. */
  read(descriptor: number): string;
  write(descriptor: number, text: string): void;
  fsync(descriptor: number): void;
  close(descriptor: number): void;
  rename(from: string, to: string): void;
  unlink(path: string): void;
  mkdir(path: string): void;
  list(path: string): string[];
};

export type CallName = keyof SystemCalls;

export class SystemError extends Error {
  readonly errno: string;

  constructor(errno: string) {
    super(errno);
    this.errno = errno;
  }
}

/** Makes one call at a time, each on another thread, as Node and Go may. */
export type Process = {
  /** Rejects with a `SystemError`. */
  call<Name extends CallName>(
    name: Name,
    ...args: Parameters<SystemCalls[Name]>
  ): Promise<ReturnType<SystemCalls[Name]>>;
  /** Sends the signal, and SIGKILL a moment later. Resolves when the process has ended. */
  kill(signal: "SIGTERM" | "SIGKILL"): Promise<void>;
};

export type Stage = {
  spawn(mount: MountName): Process;
  /** For about the time of so many calls. */
  pause(calls: number): Promise<void>;
  /** The cluster answers nothing until `during` has ended. */
  outage(during: () => Promise<void>): Promise<void>;
  /** No upload ends until `during` has. Absent if uploads cannot be held up alone. */
  readonly holdUploads?: (during: () => Promise<void>) => Promise<void>;
  /** Bypasses the mounts. */
  readStored(path: string): Promise<string | undefined>;
  /** Absent if there is no under store. Headpond is not told before the returned function is called. */
  readonly appendToStored?: (path: string, text: string) => Promise<() => Promise<void>>;
};
