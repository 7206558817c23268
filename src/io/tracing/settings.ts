/**
 * Reads OpenTelemetry's standard variables (https://opentelemetry.io/docs/specs/otel/configuration/). A bad value is
 * reported, never fatal: the variables are often set for a whole pod or machine, and meant for another program too.
 */

import { orUndefined } from "../../base/lenient.ts";

type Environment = Readonly<Record<string, string | undefined>>;

export type TraceSettings = {
  readonly url: string;
  readonly protocol: (typeof protocols)[number];
  /** Names in lower case. The values are secret. */
  readonly headers: Readonly<Record<string, string>>;
  readonly isCompressed: boolean;
  readonly timeoutMs: number;
  /** File with additional CA certificates. */
  readonly certificate: string | undefined;
  /** The share of traces that is exported. If `followsParent`, it applies only to traces that begin here. */
  readonly ratio: number;
  readonly followsParent: boolean;
  readonly queuedSpansMax: number;
  readonly batchSpansMax: number;
  readonly delayMs: number;
};

export type ReadSettings = {
  /** Absent: no spans are exported. */
  readonly settings?: TraceSettings;
  /** They name variables, and never repeat a header or an address. */
  readonly problems: readonly string[];
};

const protocols = ["http/protobuf", "http/json", "grpc"] as const;
const usualPorts = { http: "4318", grpc: "4317" };
const grpcMethod = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/** The longest delay of Node's timers. */
const countMax = 2 ** 31 - 1;

/** Export is on if an endpoint is set, or `OTEL_TRACES_EXPORTER` names `otlp`. */
export function readTraceSettings(environment: Environment): ReadSettings {
  const variables = new Variables(environment);
  const { problems } = variables;
  const exporters = variables.word("OTEL_TRACES_EXPORTER")?.split(/\s*,\s*/);
  const endpoint = variables.exporterVariable("ENDPOINT");
  const off = (problem: string): ReadSettings => ({ problems: [...problems, `${problem}; no traces are exported`] });
  if (variables.word("OTEL_SDK_DISABLED") === "true" || exporters?.includes("none")) return { problems };
  if (exporters === undefined && variables.text(endpoint) === undefined) return { problems };
  if (exporters?.includes("otlp") === false) return off("OTEL_TRACES_EXPORTER must be otlp or none");
  const protocolName = variables.exporterVariable("PROTOCOL");
  const protocol = protocols.find((each) => each === (variables.word(protocolName) ?? protocols[0]));
  if (protocol === undefined) return off(`${protocolName} must be one of ${protocols.join(", ")}`);
  const isGrpc = protocol === "grpc";
  const url = readEndpoint(variables, endpoint, isGrpc);
  if (url === undefined) return off(`${endpoint} must begin with http:// or https://`);
  if (url.port === (isGrpc ? usualPorts.http : usualPorts.grpc)) {
    const [other, port] = isGrpc ? [protocols[0], usualPorts.grpc] : ["grpc", usualPorts.http];
    problems.push(`${endpoint} has the usual port of ${other}: set ${protocolName}=${other}, or use port ${port}`);
  }
  const headers = { ...takeUserinfo(url), ...readHeaders(variables) };
  const clientKey = variables.exporterVariable("CLIENT_KEY");
  if (variables.text(clientKey) !== undefined)
    problems.push(`${clientKey} is not supported: authenticate with a header`);
  const queuedSpansMax = variables.count("OTEL_BSP_MAX_QUEUE_SIZE", 2048);
  const settings = {
    url: url.href,
    protocol,
    headers,
    isCompressed: variables.choice(variables.exporterVariable("COMPRESSION"), ["none", "gzip"]) === "gzip",
    timeoutMs: variables.count(variables.exporterVariable("TIMEOUT"), 10_000),
    certificate: variables.text(variables.exporterVariable("CERTIFICATE")),
    ...readSampler(variables),
    queuedSpansMax,
    batchSpansMax: Math.min(queuedSpansMax, variables.count("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 512)),
    delayMs: variables.count("OTEL_BSP_SCHEDULE_DELAY", 5000),
  };
  return { settings, problems };
}

function readEndpoint(variables: Variables, variable: string, isGrpc: boolean): URL | undefined {
  const text = variables.text(variable) ?? `http://localhost:${isGrpc ? usualPorts.grpc : usualPorts.http}`;
  const scheme = variables.word(variables.exporterVariable("INSECURE")) === "true" ? "http" : "https";
  // Only gRPC allows `host:port`.
  const url = URL.parse(isGrpc && !text.includes("://") ? `${scheme}://${text}` : text);
  if (url === null || !/^https?:$/.test(url.protocol)) return undefined;
  if (isGrpc) url.pathname = grpcMethod;
  else if (!variable.includes("_TRACES_")) url.pathname = `${url.pathname.replace(/\/+$/, "")}/v1/traces`;
  return url;
}

/** Removes `user:password@` from the URL, and returns it as a header. */
function takeUserinfo(url: URL): Record<string, string> {
  if (url.username === "" && url.password === "") return {};
  const pair = `${decoded(url.username)}:${decoded(url.password)}`;
  [url.username, url.password] = ["", ""];
  return { authorization: `Basic ${Buffer.from(pair).toString("base64")}` };
}

function readHeaders(variables: Variables): Record<string, string> {
  const variable = variables.exporterVariable("HEADERS");
  const pairs = (variables.text(variable) ?? "").split(",").filter((pair) => pair.trim() !== "");
  return Object.fromEntries(
    pairs.flatMap((pair, i) => {
      const [, name, encoded = ""] = /^\s*([\w!#$%&'*+.^`|~-]+)\s*=(.*)$/s.exec(pair) ?? [];
      const value = decoded(encoded).trim();
      if (name !== undefined && /^[\t -~]+$/.test(value)) return [[name.toLowerCase(), value]];
      variables.problems.push(`${variable}: entry ${i + 1} is not name=value in ASCII, and is ignored`);
      return [];
    }),
  );
}

function readSampler(variables: Variables): Pick<TraceSettings, "ratio" | "followsParent"> {
  const roots = ["always_on", "always_off", "traceidratio"];
  const sampler = variables.choice("OTEL_TRACES_SAMPLER", [...roots.map((root) => `parentbased_${root}`), ...roots]);
  const followsParent = sampler.startsWith("parentbased_");
  if (!sampler.endsWith("traceidratio")) return { followsParent, ratio: sampler.endsWith("always_on") ? 1 : 0 };
  const ratio = Number(variables.text("OTEL_TRACES_SAMPLER_ARG") ?? 1);
  if (ratio >= 0 && ratio <= 1) return { followsParent, ratio };
  variables.problems.push("OTEL_TRACES_SAMPLER_ARG must be a number from 0 to 1; using 1");
  return { followsParent, ratio: 1 };
}

/** A lone `%` is taken literally. */
function decoded(text: string): string {
  return orUndefined(() => decodeURIComponent(text)) ?? text;
}

class Variables {
  readonly problems: string[] = [];
  readonly #environment: Environment;

  constructor(environment: Environment) {
    this.#environment = environment;
  }

  /** An empty variable counts as unset. */
  text(name: string): string | undefined {
    return this.#environment[name]?.trim() || undefined;
  }

  word(name: string): string | undefined {
    return this.text(name)?.toLowerCase();
  }

  /** The name of the exporter's variable for traces if that is set, else of the one for all signals. */
  exporterVariable(suffix: string): string {
    const own = `OTEL_EXPORTER_OTLP_TRACES_${suffix}`;
    return this.text(own) === undefined ? `OTEL_EXPORTER_OTLP_${suffix}` : own;
  }

  /** The first choice is the default. */
  choice(name: string, choices: readonly string[]): string {
    const [initial = ""] = choices;
    const word = this.word(name) ?? initial;
    if (choices.includes(word)) return word;
    this.problems.push(`${name} must be one of ${choices.join(", ")}; using ${initial}`);
    return initial;
  }

  count(name: string, initial: number): number {
    const value = Number(this.text(name) ?? initial);
    if (Number.isInteger(value) && value >= 1 && value <= countMax) return value;
    this.problems.push(`${name} must be a positive whole number; using ${initial}`);
    return initial;
  }
}
