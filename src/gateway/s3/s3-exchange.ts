/** A request whose signature holds, with what it is about, and its answer. */

import type { Path } from "../../base/path.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { CheckedRequest } from "./authentication.ts";

export type S3Exchange = {
  readonly request: HttpRequest;
  readonly response: HttpResponse;
  readonly checked: CheckedRequest;
  /** The bucket's name, and where it is. */
  readonly bucket: string;
  readonly bucketPath: Path;
  /** "" for the bucket itself. */
  readonly key: string;
};

export function sendXml(response: HttpResponse, document: string): void {
  response.bytes(200, Buffer.from(document), { "content-type": "application/xml" });
}
