/** The HTTP client for outbound webhook requests. Its guard blocks addresses reserved for this machine's own use. */

import type { HttpClientRequest } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";

export type Outside = {
  readonly request: (
    request: HttpClientRequest,
  ) => Promise<Pick<HttpClientResponse, "status" | "headers" | "text" | "destroy">>;
};
