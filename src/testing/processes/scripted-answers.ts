/** A web server for tests that returns scripted responses in order and records the requests. */

import http from "node:http";
import type { AddressInfo } from "node:net";

export type AskedRequest = {
  readonly method: string;
  /** Path and query as received. */
  readonly url: string;
  readonly headers: http.IncomingHttpHeaders;
  readonly body: string;
};

export type ScriptedAnswer =
  | { readonly status: number; readonly headers?: http.OutgoingHttpHeaders; readonly body?: string }
  /** The request has been read, and the connection breaks. */
  | "cut"
  /** Computed from the requests so far, of which the last is being answered. */
  | ((asked: readonly AskedRequest[]) => ScriptedAnswer);

export type AnsweringServer = {
  readonly origin: string;
  readonly asked: readonly AskedRequest[];
  /** Queues responses. After the last one, every connection breaks. */
  readonly answer: (...answers: readonly ScriptedAnswer[]) => void;
  readonly close: () => Promise<void>;
};

export async function startAnsweringServer(): Promise<AnsweringServer> {
  const asked: AskedRequest[] = [];
  const answers: ScriptedAnswer[] = [];
  const serve = async (request: http.IncomingMessage, response: http.ServerResponse): Promise<void> => {
    const parts: Buffer[] = [];
    for await (const part of request as AsyncIterable<Buffer>) parts.push(part);
    const { method = "", url = "", headers } = request;
    asked.push({ method, url, headers, body: Buffer.concat(parts).toString("latin1") });
    let answer = answers.shift() ?? "cut";
    while (typeof answer === "function") answer = answer(asked);
    if (answer === "cut") request.socket.destroy();
    else response.writeHead(answer.status, answer.headers).end(answer.body ?? "");
  };
  const server = http.createServer((request, response) => {
    serve(request, response).catch(() => response.destroy());
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return {
    origin: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    asked,
    answer: (...more) => void answers.push(...more),
    close: async () => {
      server.closeAllConnections();
      await new Promise((resolve) => server.close(resolve));
    },
  };
}
