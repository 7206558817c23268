/** An authenticated S3 request with its target and response. */

import type { Path } from "../../base/path.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { CheckedRequest } from "./auth/authentication.ts";

export type S3Exchange = {
  readonly request: HttpRequest;
  readonly response: HttpResponse;
  readonly checked: CheckedRequest;
  readonly bucket: string;
  readonly bucketPath: Path;
  /** "" for the bucket itself. */
  readonly key: string;
};

export function sendXml(response: HttpResponse, document: string): void {
  response.bytes(200, Buffer.from(document), { "content-type": "application/xml" });
}
