/** Recognizes the protocols of Headpond's ports by their first bytes, so that a wrong port is reported as such. */

/** Begins each RPC connection. The first byte is neither text (HTTP) nor the start of a TLS record. */
export const rpcPreface: Uint8Array = new Uint8Array([0x8f, 0x48, 0x50, 0x44]);
/** Begins each journal connection between masters, in both directions. */
export const journalPreface: Uint8Array = new Uint8Array([0x8f, 0x48, 0x50, 0x4a]);

const prefaces = { rpc: rpcPreface, journal: journalPreface, http: new TextEncoder().encode("HTTP/") };

/** The protocol that a connection's first chunk belongs to. For `http` that is a response. */
export function protocolOf(chunk: Uint8Array): keyof typeof prefaces | undefined {
  return (["rpc", "journal", "http"] as const).find((name) => prefaces[name].every((byte, i) => chunk[i] === byte));
}
