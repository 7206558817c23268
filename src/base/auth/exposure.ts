/** Whether strangers reach a cluster that takes everybody for a friend: for those who start it and look after it, who should hear so before somebody else finds out. */

export type Exposure = {
  /** Something listens elsewhere than on loopback. */
  readonly isReachable: boolean;
  /** Who has no certificate is refused. */
  readonly isTlsRequired: boolean;
  /** Callers are known, and have rights. */
  readonly isAccessOn: boolean;
};

/** What to say about it, with the cure; undefined: nothing. */
export function exposureWarning({ isReachable, isTlsRequired, isAccessOn }: Exposure): string | undefined {
  if (!isReachable || isTlsRequired) return undefined;
  if (isAccessOn) {
    return "TOKENS AND BYTES TRAVEL IN PLAIN TEXT: whoever listens on the network can take both. Turn TLS on (docs/security.md)";
  }
  return (
    "THIS CLUSTER IS OPEN: everybody who reaches its ports may read, change and delete everything. " +
    "Keep them on a private network, or turn on TLS and access control (docs/security.md)"
  );
}
