/** A route of the master's HTTP interface. Its description is a part of it, so the OpenAPI document lacks none. */

import type { TSchema } from "typebox";
import { HeadpondError } from "../../base/errors.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { ModelLayer } from "./model-layer.ts";

/** One request, with everything acting as its caller. */
export type Exchange = {
  readonly request: HttpRequest;
  readonly response: HttpResponse;
  /** The validated JSON body of a POST. */
  readonly body: unknown;
  readonly context: RequestContext;
  /** They accept model names in place of paths. */
  readonly handlers: Handlers<MasterMethods>;
  readonly models: ModelLayer;
};

export type RouteDescription = {
  readonly method: "GET" | "POST";
  readonly path: string;
  readonly operationId: string;
  /** One line. */
  readonly summary: string;
  /** Descriptions of query parameters. Those of required ones begin with `required`. */
  readonly query?: Readonly<Record<string, string>>;
  readonly body?: TSchema;
  /** Schema of the response, or of each item of a stream. */
  readonly reply: TSchema;
  /** Default: `application/json`. */
  readonly contentType?: string;
};

export type Route = RouteDescription & {
  /** Returns the JSON reply. A route with a `contentType` writes the response itself. */
  readonly serve: (exchange: Exchange) => unknown;
};

export function query(request: HttpRequest, name: string): string | undefined {
  return request.query.get(name) ?? undefined;
}

export function required(request: HttpRequest, name: string): string {
  const value = query(request, name);
  if (value === undefined || value === "") throw new HeadpondError("invalid", `${request.path} needs ?${name}=`);
  return value;
}
