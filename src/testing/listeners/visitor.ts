/** A caller of any listener, over a real socket of its own user and address. Being another user needs root. */

import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import tls from "node:tls";
import { callbackify } from "node:util";
import type { Address } from "../../base/address.ts";
import { defined } from "../../base/defined.ts";
import { toHeadpondError } from "../../base/errors.ts";
import { silentLogger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { TcpConnection } from "../../io/tcp-connection.ts";
import { RpcClient } from "../../rpc/client.ts";
import type { AnyMethod, Service } from "../../rpc/method.ts";
import { firstReply } from "../fixtures/sample-requests.ts";

export type Visitor = {
  /** The user id of its sockets. Default: this process's. */
  readonly user?: number;
  /** The address that it connects from. Default: loopback. */
  readonly from?: string;
  readonly tls?: tls.ConnectionOptions;
  readonly token?: string;
  /** What it claims to be in RPC. Default: a client. */
  readonly role?: string;
  /** Only browsers and proxies have them, and speak nothing but HTTP. */
  readonly headers?: Readonly<Record<string, string>>;
};

export type Visit = {
  readonly method?: string;
  readonly path: string;
  readonly headers?: Readonly<Record<string, string | undefined>>;
  readonly body?: string;
};

/** `outcome` is `ok`, `refused` for lack of a credential or a permission, or describes another failure. */
export type Answer = { readonly outcome: string; readonly text: string };

export async function dial(visitor: Visitor, address: Address): Promise<net.Socket> {
  const own = process.geteuid?.() ?? 0;
  if (visitor.user !== undefined) process.seteuid?.(visitor.user);
  // With a numeric host, Node creates the socket at once.
  const socket = net.connect({ ...address, ...defined({ localAddress: visitor.from }) });
  process.nextTick(() => process.seteuid?.(own));
  await once(socket, "connect");
  if (visitor.tls === undefined) return socket.on("error", () => {});
  const secure = tls.connect({ ...visitor.tls, socket });
  await once(secure, "secureConnect");
  return secure.on("error", () => {});
}

/** The connections of one visitor, which are reused. */
export class Visits implements AsyncDisposable {
  readonly visitor: Visitor;
  readonly #agent = new http.Agent({ keepAlive: true });
  readonly #clients = new Map<string, RpcClient>();

  constructor(visitor: Visitor) {
    this.visitor = visitor;
    const connect = callbackify(({ host, port }: Address) => dial(visitor, { host, port }));
    this.#agent.createConnection = connect as http.Agent["createConnection"];
  }

  /** The body of a stream is not read. A header that is undefined in `visit` is not sent. */
  async request(address: Address, visit: Visit): Promise<Answer> {
    const { token, headers: own } = this.visitor;
    const headers = defined({ authorization: token && `Bearer ${token}`, ...own, ...visit.headers });
    const sent = http.request({ ...address, ...visit, headers, agent: this.#agent }).end(visit.body);
    const [response] = (await Promise.race([once(sent, "response"), once(sent, "upgrade")])) as [http.IncomingMessage];
    const status = response.statusCode ?? 0;
    const outcome = status < 400 ? "ok" : status === 401 || status === 403 ? "refused" : `status ${status}`;
    if (status !== 101 && !/event-stream|ndjson/.test(response.headers["content-type"] ?? ""))
      return { outcome, text: Buffer.concat(await response.toArray()).toString() };
    response.on("error", () => {}).socket.destroy();
    return { outcome, text: "" };
  }

  async call(address: Address, service: Service, method: AnyMethod, message: unknown): Promise<Answer> {
    const client = this.#clients.getOrInsertComputed(`${address.port} ${service.name}`, () => {
      const connect = async () => new TcpConnection(await dial(this.visitor, address), { refused: (error) => error });
      const self = {
        software: "headpond",
        role: this.visitor.role ?? "client",
        name: "visitor",
        ...defined({ token: this.visitor.token }),
      };
      const parts = { network: { connect } as unknown as Network, clock: new NodeClock(), logger: silentLogger };
      return new RpcClient({ ...parts, address, service, self, acceptsWorker: true });
    });
    try {
      return { outcome: "ok", text: JSON.stringify(await firstReply(client, method, message)) ?? "" };
    } catch (thrown) {
      const { code, message: text } = toHeadpondError(thrown);
      return { outcome: code === "unauthenticated" || code === "denied" ? "refused" : code, text };
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#agent.destroy();
    await Promise.all(Array.from(this.#clients.values(), (client) => client.close()));
  }
}
