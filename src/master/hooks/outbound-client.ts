/** The way of webhooks to the world: an HTTP client whose guard keeps it away from addresses that only this machine should ask. */

import type { HttpClientRequest } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";

export type Outside = {
  readonly request: (
    request: HttpClientRequest,
  ) => Promise<Pick<HttpClientResponse, "status" | "headers" | "text" | "destroy">>;
};
