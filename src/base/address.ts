/** Network addresses: a host and a port, written `host:port` with IPv6 hosts in brackets. */

import { HeadpondError } from "./errors.ts";

export type Address = { readonly host: string; readonly port: number };

export function formatAddress({ host, port }: Address): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/** Throws `invalid`. */
export function parseAddress(text: string): Address {
  const address = readAddress(text);
  if (address !== undefined) return address;
  throw new HeadpondError("invalid", `${JSON.stringify(text.slice(0, 256))} is not an address: write HOST:PORT`);
}

/** An address in a setting: `:port` alone means all interfaces. Throws `invalid`. */
export function parseAddressSetting(raw: unknown): Address {
  const text = String(raw);
  const address = readAddress(text.startsWith(":") ? `0.0.0.0${text}` : text);
  if (address !== undefined) return address;
  throw new HeadpondError("invalid", `${JSON.stringify(raw)} is not host:port`);
}

/** Whether the address is reachable only from the same machine. */
export function isLoopback({ host }: Address): boolean {
  return host === "localhost" || host === "::1" || /^127(\.[0-9]{1,3}){3}$/.test(host);
}

/** Whether the host stands for all interfaces of a listener. */
export function isWildcardHost(host: string): boolean {
  return host === "0.0.0.0" || host === "::";
}

/** Whether the address names one host and port, so that a client can connect to it. */
export function isDialable({ host, port }: Address): boolean {
  return port > 0 && !isWildcardHost(host);
}

export const masterPortDefault = 7070;

/** Parses a master address typed by a user; the port is optional. Throws `invalid`. */
export function parseMasterAddress(text: string): Address {
  const typed = text.trim();
  const address = readAddress(typed) ?? readAddress(`${bracketed(typed)}:${masterPortDefault}`);
  if (address !== undefined) return address;
  const inside = readAddress(typed.replace(/^[a-z]+:\/\//i, "").replace(/\/+$/, ""));
  const hint = inside === undefined ? "HOST:PORT" : `${formatAddress(inside)}, without http:// and path`;
  throw new HeadpondError("invalid", `${JSON.stringify(typed.slice(0, 256))} is not a master's address: write ${hint}`);
}

/** Parses a list separated by commas, semicolons or spaces. Throws `invalid`. */
export function parseMasterAddresses(text: string): Address[] {
  return text
    .split(/[\s,;]+/)
    .filter((part) => part !== "")
    .map(parseMasterAddress);
}

/** A bare IPv6 address needs its brackets before a port can follow. */
function bracketed(host: string): string {
  return /^[0-9a-fA-F:.%]*:[0-9a-fA-F:.%]*:[0-9a-fA-F:.%]*$/.test(host) ? `[${host}]` : host;
}

/** The canonical form of an address, or undefined if it is malformed. */
export function normaliseAddress(text: string): string | undefined {
  const address = readAddress(text);
  return address === undefined ? undefined : formatAddress(address);
}

function readAddress(text: string): Address | undefined {
  const match = /^(?:\[([0-9a-fA-F:.%]+)\]|([\p{L}\p{N}._-]+)):([0-9]{1,5})$/u.exec(text);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3]);
  return host === undefined || port > 65_535 ? undefined : { host, port };
}
