/** Warns operators when a cluster is reachable from the network without TLS or access control. */

export type Exposure = {
  /** Some listener is not on loopback. */
  readonly isReachable: boolean;
  /** Clients without a certificate are refused. */
  readonly isTlsRequired: boolean;
  readonly isAccessOn: boolean;
};

/** The warning and its remedy, if any. */
export function exposureWarning({ isReachable, isTlsRequired, isAccessOn }: Exposure): string | undefined {
  if (!isReachable || isTlsRequired) return undefined;
  if (isAccessOn) {
    return "TOKENS AND BYTES TRAVEL IN PLAIN TEXT: an eavesdropper on the network can read both. Turn TLS on (docs/operations/security.md)";
  }
  return (
    "THIS CLUSTER IS OPEN: everybody who reaches its ports may read, change and delete everything. " +
    "Keep them on a private network, or turn on TLS and access control (docs/operations/security.md)"
  );
}
