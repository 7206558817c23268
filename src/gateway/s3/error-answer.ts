/** Sends S3 error responses: an XML document, or only the status for HEAD. */

import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { S3Error } from "./s3-error.ts";
import { xmlDeclaration, xmlElement, xmlText } from "./xml-writing.ts";

export function errorDocument(error: S3Error, context: Readonly<Record<string, string>> = {}): string {
  const elements = Object.entries({ Code: error.code, Message: error.message, ...error.details, ...context });
  return xmlDeclaration + xmlElement("Error", ...elements.map(([name, value]) => xmlText(name, value)));
}

export function sendError(request: HttpRequest, response: HttpResponse, error: S3Error, requestId: string): void {
  // S3 clients show this "extended request id" in their errors.
  const traceId = response.span?.context.traceId;
  // Close the connection if body bytes are still in flight, or they would be parsed as the next request.
  const headers = {
    ...error.headers,
    ...(traceId && { "x-amz-id-2": traceId }),
    ...(request.complete ? {} : { connection: "close" }),
  };
  if (request.method === "HEAD") {
    response.head(error.status, headers);
    response.end();
    return;
  }
  const document = errorDocument(error, {
    Resource: request.path,
    RequestId: requestId,
    ...(traceId && { HostId: traceId }),
  });
  response.bytes(error.status, Buffer.from(document), { "content-type": "application/xml", ...headers });
}
