/** Warns operators of a cluster that they have opened, or whose tokens cross the network in plain text. */

export type Exposure = {
  /** Some listener is not on loopback. */
  readonly isReachable: boolean;
  /** Clients without a certificate are refused. */
  readonly isTlsRequired: boolean;
  readonly isAccessOn: boolean;
  /** `cluster.open`. */
  readonly isOpen: boolean;
};

/** The warning and its remedy, if any. */
export function exposureWarning({ isReachable, isTlsRequired, isAccessOn, isOpen }: Exposure): string | undefined {
  if (!isReachable) return undefined;
  if (isAccessOn && !isTlsRequired) {
    return "TOKENS AND BYTES TRAVEL IN PLAIN TEXT: an eavesdropper on the network can read both. Turn TLS on (docs/operations/security.md)";
  }
  if (isAccessOn || !isOpen) return undefined;
  return (
    `THIS CLUSTER IS OPEN (cluster.open): everybody who reaches its ${isTlsRequired ? "gateways" : "ports"} may read and replace every file. ` +
    "Keep them on a private network, or turn on TLS and access control (docs/operations/security.md)"
  );
}
