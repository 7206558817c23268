/**
 * Keeps the connection alive during a copy or upload completion, which can take minutes. Like S3, it sends the headers
 * and then whitespace, which XML allows before the root. A later error is an error document with status 200.
 */

import type { Clock, Timer } from "../../io/clock.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { errorDocument } from "./error-answer.ts";
import { toS3Error } from "./s3-error.ts";
import { xmlDeclaration } from "./xml-writing.ts";

const keepAliveMs = 10_000;

/** Sends the document that `work` resolves with. Its errors are thrown if the headers have not been sent yet. */
export async function answerSlowly(response: HttpResponse, clock: Clock, work: Promise<string>): Promise<void> {
  let timer: Timer | undefined;
  const wait = (): void => {
    timer = clock.timer(keepAliveMs, () => {
      if (response.ended) return;
      const isFirst = !response.headSent;
      if (isFirst) response.head(200, { "content-type": "application/xml" });
      response.write(Buffer.from(isFirst ? xmlDeclaration : " ")).catch(() => {});
      wait();
    });
  };
  wait();
  try {
    const document = await work;
    timer?.clear();
    if (!response.headSent) return response.bytes(200, Buffer.from(document), { "content-type": "application/xml" });
    await response.write(Buffer.from(document.slice(xmlDeclaration.length)));
  } catch (thrown) {
    timer?.clear();
    if (!response.headSent) throw thrown;
    await response.write(Buffer.from(errorDocument(toS3Error(thrown)).slice(xmlDeclaration.length)));
  }
  response.end();
}
