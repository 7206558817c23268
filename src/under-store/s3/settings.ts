/** S3 bucket settings, separate from the store so that a mount's URI and options can be read without the SDK. */

import { MiB } from "../../base/units.ts";
import type { OutboundSettings } from "../../io/outbound/settings.ts";

export type S3Credentials = {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
};

export type S3Settings = {
  readonly bucket: string;
  /** The mount's key prefix without surrounding slashes; `""` for the whole bucket. */
  readonly prefix: string;
  /** Default: from the AWS environment or profile, else us-east-1. */
  readonly region?: string;
  /** `https://host[:port]`. Default: from the AWS environment or profile, else AWS itself. */
  readonly endpoint?: string;
  /** Put the bucket in the path instead of the host name. Default: for custom endpoints, and where AWS requires it. */
  readonly pathStyle?: boolean;
  /** Default: the SDK's credential chain (environment, profile, machine). A function is called for each request. */
  readonly credentials?: S3Credentials | (() => Promise<S3Credentials>);
  /** Send unsigned requests, for public buckets. */
  readonly anonymous: boolean;
  /** Send body checksums, which some S3-compatible stores do not support. */
  readonly checksums: boolean;
  /** Headers of every request that creates an object. */
  readonly encryptionHeaders?: Readonly<Record<string, string>>;
  readonly requestTimeoutMs: number;
  readonly requestsMax: number;
  /** Default: no proxy, and the system's CAs. */
  readonly outbound?: OutboundSettings;
};

/** S3's own limits. */
export const partSizeBytesMin = 5 * MiB;
export const partSizeBytesMax = 5 * 1024 * MiB;

export function s3Uri({ bucket, prefix }: Pick<S3Settings, "bucket" | "prefix">): string {
  return prefix === "" ? `s3://${bucket}` : `s3://${bucket}/${prefix}`;
}
