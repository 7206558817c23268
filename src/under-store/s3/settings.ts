/** What is said of a bucket before anything is asked of it. Apart from its store, so that a mount's URI and options are read without loading the SDK. */

import { MiB } from "../../base/units.ts";

export type S3Credentials = {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
};

export type S3Settings = {
  readonly bucket: string;
  /** Of the mount inside the bucket, without slashes around it; `""`: the whole bucket. */
  readonly prefix: string;
  /** Absent: as the AWS SDK finds it (environment, profile), else us-east-1. */
  readonly region?: string;
  /** `https://host[:port]`; absent: as the AWS SDK finds it (environment, profile), else AWS. */
  readonly endpoint?: string;
  /** The bucket as the first part of the path, instead of as part of the host's name. Absent: where the endpoint was named, and where AWS demands it. */
  readonly pathStyle?: boolean;
  /** Absent: as the AWS SDK finds them (environment, profile, machine). */
  readonly credentials?: S3Credentials;
  /** Requests carry no signature: public buckets. */
  readonly anonymous: boolean;
  /** Bodies carry checksums that the store checks; some stores that resemble S3 do not know them. */
  readonly checksums: boolean;
  readonly requestTimeoutMs: number;
  readonly requestsMax: number;
};

export const partSizeBytesDefault = 16 * MiB;
/** S3's own limits. */
export const partSizeBytesMin = 5 * MiB;
export const partSizeBytesMax = 5 * 1024 * MiB;

export function s3Uri({ bucket, prefix }: Pick<S3Settings, "bucket" | "prefix">): string {
  return prefix === "" ? `s3://${bucket}` : `s3://${bucket}/${prefix}`;
}
