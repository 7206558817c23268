/**
 * Keeps a client's first ClientHello within one packet, because firewalls that filter by server name drop longer ones.
 * From OpenSSL 3.5 on, it has a post-quantum key by default, which makes it about 1,600 bytes. Here that group is still
 * offered, and a server that wants it asks for the key, at the cost of one round trip.
 */

const [major = 0, minor = 0] = (process.versions.openssl ?? "").split(".").map(Number);

/** OpenSSL's default groups. `*` sends a key, and `?` skips a group that the build lacks, as under FIPS. */
const groups = "?*X25519:?P-256:?X25519MLKEM768:?X448:?P-384:?P-521:?ffdhe2048:?ffdhe3072";

/** For the secure context of a client. */
export const clientKeyExchange: { readonly ecdhCurve?: string } =
  major > 3 || (major === 3 && minor >= 5) ? { ecdhCurve: groups } : {};
