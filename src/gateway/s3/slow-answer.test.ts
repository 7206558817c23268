import assert from "node:assert/strict";
import { test } from "node:test";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { S3Error } from "./s3-error.ts";
import { answerSlowly } from "./slow-answer.ts";
import { xmlDocument, xmlText } from "./xml-writing.ts";

/** Ten seconds pass in ten milliseconds. */
class HastyClock extends NodeClock {
  override timer(durationMs: number, callback: () => void): { clear(): void } {
    return super.timer(durationMs / 1000, callback);
  }
}

/** The response that a client gets if `work` ends only after the response has begun. */
async function answered(work: (begun: Promise<void>) => Promise<string>): Promise<{ status: number; text: string }> {
  const begun = Promise.withResolvers<void>();
  const clock = new HastyClock();
  const server = new HttpServer({
    clock: new NodeClock(),
    logger: silentLogger,
    handler: (_, response) => answerSlowly(response, clock, work(begun.promise)),
  });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  try {
    const response = await fetch(`http://127.0.0.1:${port}/`);
    begun.resolve();
    return { status: response.status, text: await response.text() };
  } finally {
    await server.close(10);
  }
}

const document = xmlDocument("CopyObjectResult", xmlText("ETag", '"1"'));

test("a slow response begins with whitespace, and is still a valid document", async () => {
  const { status, text } = await answered(async (begun) => {
    await begun;
    return document;
  });
  assert.equal(status, 200);
  assert.equal(text.replace(/\n +</, "\n<"), document);
});

test("a late error is sent as an error document under the status already sent", async () => {
  const { status, text } = await answered(async (begun) => {
    await begun;
    throw new S3Error("SlowDown", "later");
  });
  assert.equal(status, 200);
  assert.match(text, /^<\?xml [^>]*\?>\s*<Error><Code>SlowDown<\/Code><Message>later<\/Message><\/Error>$/);
});
