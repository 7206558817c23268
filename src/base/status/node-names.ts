/** Finds workers and masters by the names that an operator has at hand: an id, a host name or an address. */

type WorkerNames = { readonly id: string; readonly place: string; readonly data: string };

/** Ignores case. A host may run several workers. */
export function isWorkerNamed(word: string, { id, place, data }: WorkerNames): boolean {
  return isNodeNamed(word, id, data) || isHostNamed(word, place.slice(place.lastIndexOf("/") + 1));
}

/** `address` is `host:port`. Ignores case. */
export function isNodeNamed(word: string, id: string, address: string): boolean {
  const name = word.trim().toLowerCase();
  return name === id.toLowerCase() || name === address.toLowerCase() || isHostNamed(word, hostOf(address));
}

/** The host of `host:port`, without the brackets of an IPv6 address. */
export function hostOf(address: string): string {
  return address.slice(0, address.lastIndexOf(":")).replace(/^\[|\]$/g, "");
}

/** A host name also matches without its domain. */
function isHostNamed(word: string, host: string): boolean {
  const name = word.trim().toLowerCase();
  const full = host.toLowerCase();
  return name !== "" && (name === full || (/[a-z]/.test(name) && name === full.split(".")[0]));
}
