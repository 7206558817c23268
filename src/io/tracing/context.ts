/** The identity of a span, and its text form: `traceparent` of W3C Trace Context (https://www.w3.org/TR/trace-context/). */

export type SpanContext = {
  /** 32 lower-case hex digits. */
  readonly traceId: string;
  /** 16 lower-case hex digits. */
  readonly spanId: string;
  /** Whether the trace is exported. An unsampled trace still has an id for logs. */
  readonly isSampled: boolean;
};

export const traceparentHeader = "traceparent";

/** Versions after 00 may append fields. */
const traceparentForm = /^(?!ff)([\da-f]{2})-(?!0{32})([\da-f]{32})-(?!0{16})([\da-f]{16})-([\da-f]{2})(-[^,]*)?$/;

/** Undefined if `text` is absent or malformed: the standard requires a new trace then, not an error. */
export function parseTraceparent(text: string | undefined): SpanContext | undefined {
  if (text === undefined) return undefined;
  const [, version, traceId, spanId, flags = "", rest] = traceparentForm.exec(text.trim().toLowerCase()) ?? [];
  if (traceId === undefined || spanId === undefined || (version === "00" && rest !== undefined)) return undefined;
  return { traceId, spanId, isSampled: (Number.parseInt(flags, 16) & 1) === 1 };
}

export function formatTraceparent({ traceId, spanId, isSampled }: SpanContext): string {
  return `00-${traceId}-${spanId}-${isSampled ? "01" : "00"}`;
}

const poolBytes = 2048;
let pool = "";

/** `bytes` random bytes in hex. They are drawn in batches, because each call to the generator costs microseconds. */
export function randomId(bytes: 8 | 16): string {
  if (pool.length < 2 * bytes) pool = Buffer.from(crypto.getRandomValues(new Uint8Array(poolBytes))).toString("hex");
  const id = pool.slice(0, 2 * bytes);
  pool = pool.slice(2 * bytes);
  return id;
}
