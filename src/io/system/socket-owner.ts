/**
 * Finds the user that owns the other end of a TCP connection on loopback. It asks the
 * kernel for the one socket (sock_diag(7)). Without `koffi`, or in a kernel or sandbox without that interface, it reads
 * the whole table in /proc instead.
 */

import fs from "node:fs";
import { endianness } from "node:os";
import type { Address } from "../../base/address.ts";
import { orUndefined } from "../../base/lenient.ts";
import { type CLibrary, lazyBinding } from "./c-library.ts";

/** The ends of a connection, with numeric hosts. IPv4 addresses are not in their IPv6 form. */
export type Ends = { readonly peer: Address; readonly own: Address };

type Lookup = (ends: Ends) => number | undefined;

const familyNetlink = 16;
/** SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC. The kernel answers before `send` returns. */
const socketType = 2 | 0x800 | 0x8_0000;
const protocolSockDiag = 4;
const sockDiagByFamily = 20;
const protocolTcp = 6;
const stateListen = 10;
/** Offsets behind the 16 bytes of `nlmsghdr`: in `inet_diag_req_v2`, and in `inet_diag_msg`. */
const request = { family: 16, protocol: 17, ports: 24, source: 28, destination: 44, cookie: 64, bytes: 72 };
const reply = { state: 17, user: 80, inode: 84, bytes: 88 };

const binding = lazyBinding(bind);
let askKernel: Lookup | undefined;
/** An unknown socket and an unsupported request fail alike, so only an answer proves that the kernel can tell. */
let hasKernelAnswered = false;

/** Call before listening. `ownerOf` works without it, but takes time in proportion to the number of sockets. */
export async function prepareSocketOwners(): Promise<void> {
  askKernel ??= await binding();
}

/** The peer's user id. Undefined if the peer has closed its socket. */
export function ownerOf(ends: Ends): number | undefined {
  const user = askKernel?.(ends);
  hasKernelAnswered ||= user !== undefined;
  return hasKernelAnswered ? user : ownerInTable(ends);
}

/** Like `ownerOf`, from /proc alone (proc_net_tcp.rst in the kernel's documentation). */
export function ownerInTable({ peer, own }: Ends): number | undefined {
  const written = ({ host, port }: Address, prefix: string): string => {
    const bytes = bytesOf(`${prefix}${host}`);
    const words = endianness() === "LE" ? bytes.swap32() : bytes;
    return `${words.toString("hex")}:${port.toString(16).padStart(4, "0")}`.toUpperCase();
  };
  // A socket of the IPv6 family can also have an IPv4 connection.
  const tables = peer.host.includes(":") ? { tcp6: "" } : { tcp: "", tcp6: "::ffff:" };
  for (const [name, prefix] of Object.entries(tables)) {
    const table = orUndefined(() => fs.readFileSync(`/proc/net/${name}`, "latin1")) ?? "";
    const row = new RegExp(`: ${written(peer, prefix)} ${written(own, prefix)} .*`).exec(table)?.[0];
    const [, , , , , , , user, , inode = "0"] = row?.split(/ +/) ?? [];
    if (inode !== "0") return Number(user);
  }
  return undefined;
}

function bind({ call }: CLibrary): Lookup {
  const descriptor = call("int socket(int, int, int)")(familyNetlink, socketType, protocolSockDiag);
  const send = call("int64_t send(int, void *, size_t, int)");
  const receive = call("int64_t recv(int, void *, size_t, int)");
  const asked = Buffer.alloc(request.bytes).fill(0xff, request.cookie);
  asked.writeUInt32LE(request.bytes, 0);
  asked.writeUInt16LE(sockDiagByFamily, 4);
  // NLM_F_REQUEST.
  asked.writeUInt16LE(1, 6);
  asked[request.protocol] = protocolTcp;
  const answer = Buffer.alloc(512);
  // Nearly all connections are between the same two addresses.
  let [peerHost, ownHost] = ["", ""];
  return ({ peer, own }) => {
    if (peer.host !== peerHost || own.host !== ownHost) {
      [peerHost, ownHost] = [peer.host, own.host];
      asked[request.family] = peerHost.includes(":") ? 10 : 2;
      asked.fill(0, request.source, request.cookie).set(bytesOf(peerHost), request.source);
      asked.set(bytesOf(ownHost), request.destination);
    }
    asked.writeUInt16BE(peer.port, request.ports);
    asked.writeUInt16BE(own.port, request.ports + 2);
    if (send(descriptor, asked, asked.length, 0) < 0) return undefined;
    if (receive(descriptor, answer, answer.length, 0) < reply.bytes) return undefined;
    // Without such a connection the kernel may name a listener on the peer's port. A closed socket has no inode, and
    // is reported as root's.
    const isFound = answer.readUInt16LE(4) === sockDiagByFamily && answer[reply.state] !== stateListen;
    return isFound && answer.readUInt32LE(reply.inode) !== 0 ? answer.readUInt32LE(reply.user) : undefined;
  };
}

/** The 4 or 16 bytes of an IP address. */
function bytesOf(host: string): Buffer {
  if (!host.includes(":")) return Buffer.from(host.split(".").map(Number));
  // A URL writes every IPv6 address as hexadecimal groups.
  const [before = [], after = []] = new URL(`http://[${host}]`).hostname
    .slice(1, -1)
    .split("::")
    .map((half) => half.split(":").filter((group) => group !== ""));
  const groups = [...before, ...Array<string>(8 - before.length - after.length).fill("0"), ...after];
  return Buffer.from(groups.map((group) => group.padStart(4, "0")).join(""), "hex");
}
