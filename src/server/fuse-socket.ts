/** The name of the socket, in a worker's first cache directory, at which it takes over FUSE mounts. */

export const workerSocketName = "fuse.sock";
