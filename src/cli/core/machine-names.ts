/** The names and addresses of this machine, for certificates. */

import { hostname, networkInterfaces } from "node:os";

/** Included in every node certificate, because the CLI reaches local nodes by these names. */
export const ownNames: readonly string[] = ["localhost", "127.0.0.1", "::1"];

/** The names by which other machines may reach this one. */
export function namesOfThisMachine(): string[] {
  const addresses = Object.values(networkInterfaces()).flatMap((entries) => entries ?? []);
  // Link-local addresses are unusable without an interface name.
  const reached = addresses.filter(({ internal, address }) => !internal && !/^fe80:/i.test(address));
  return [hostname(), ...reached.map(({ address }) => address)];
}
