/** OpenAPI document of the master's HTTP API, generated from its routes so that the two cannot diverge. */

import { errorTable } from "../../base/errors.ts";
import { fieldsWithNames } from "./model-layer.ts";
import type { RouteDescription } from "./route.ts";

export function openApiDocument(
  version: string,
  routes: readonly RouteDescription[],
): Readonly<Record<string, unknown>> {
  const paths = Object.fromEntries(
    routes.map((route) => [route.path, { [route.method.toLowerCase()]: operationOf(route) }]),
  );
  return {
    openapi: "3.1.0",
    info: { title: "Headpond master", version, license: { name: "Apache-2.0", identifier: "Apache-2.0" } },
    // Relative to /api/v1/openapi.json, because a proxy may add a path prefix.
    servers: [{ url: "../.." }],
    paths,
    security: [{}, { token: [] }],
    components: { schemas: { Error: errorSchema }, securitySchemes: { token: tokenScheme } },
  };
}

function operationOf(route: RouteDescription): Readonly<Record<string, unknown>> {
  const { path, operationId, summary, query = {}, body, reply, contentType = "application/json" } = route;
  const text = { type: "string" };
  const inPath = Array.from(path.matchAll(/\{(\w+)\}/g), ([, name]) => ({
    name,
    in: "path",
    required: true,
    schema: text,
  }));
  const inQuery = Object.entries(query).map(([name, description]) => ({
    name,
    in: "query",
    description,
    required: description.startsWith("required"),
    schema: text,
  }));
  const named = fieldsWithNames(operationId).map((field) => `\`${field}\``);
  const names = `In ${named.join(" and ")}, a model can also be named as org/name[@revision] or hf://org/name[@revision].`;
  return {
    operationId,
    summary,
    ...(named.length === 0 ? {} : { description: names }),
    parameters: [...inPath, ...inQuery],
    ...(body && { requestBody: { required: true, content: { "application/json": { schema: body } } } }),
    responses: {
      "200": {
        description: replyDescriptions[contentType] ?? "The reply.",
        content: { [contentType]: { schema: reply } },
      },
      default: errorResponse,
    },
  };
}

const replyDescriptions: Readonly<Record<string, string>> = {
  "application/x-ndjson": "A stream of JSON documents, one per line.",
  "text/event-stream": "A stream of events, each with a JSON document as its data.",
};

const tokenScheme = {
  type: "http",
  scheme: "bearer",
  description:
    "A token of the cluster if access control is on, a Hugging Face token for gated models, or both as hp_...+hf_...",
};

const errorResponse = {
  description: "The operation failed; `outcome` says whether it may have taken effect all the same.",
  content: { "application/json": { schema: { $ref: "#/components/schemas/Error" } } },
};

const errorSchema = {
  type: "object",
  required: ["code", "message", "retryable", "outcome"],
  properties: {
    code: { type: "string", enum: Object.keys(errorTable) },
    message: { type: "string" },
    retryable: { type: "boolean" },
    outcome: { type: "string", enum: ["none", "unknown"] },
    details: { type: "object" },
  },
};
