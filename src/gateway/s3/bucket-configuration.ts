/**
 * Bucket configuration requests, answered as for an unconfigured bucket. Some clients send them before anything else.
 */

import { ownerElement } from "./listing.ts";
import { type S3Code, S3Error } from "./s3-error.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const grant = xmlElement(
  "Grant",
  '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser">',
  xmlText("ID", "headpond"),
  "</Grantee>",
  xmlText("Permission", "FULL_CONTROL"),
);

/** The fixed ACL of buckets and objects. Actual permissions depend on the caller's key. */
export const accessControlDocument = xmlDocument(
  "AccessControlPolicy",
  ownerElement,
  xmlElement("AccessControlList", grant),
);

const documents: Readonly<Record<string, string>> = {
  location: xmlDocument("LocationConstraint"),
  versioning: xmlDocument("VersioningConfiguration"),
  acl: accessControlDocument,
  logging: xmlDocument("BucketLoggingStatus"),
  notification: xmlDocument("NotificationConfiguration"),
  accelerate: xmlDocument("AccelerateConfiguration"),
  requestPayment: xmlDocument("RequestPaymentConfiguration", xmlText("Payer", "BucketOwner")),
};

const absences: Readonly<Record<string, S3Code>> = {
  policy: "NoSuchBucketPolicy",
  cors: "NoSuchCORSConfiguration",
  lifecycle: "NoSuchLifecycleConfiguration",
  website: "NoSuchWebsiteConfiguration",
  encryption: "ServerSideEncryptionConfigurationNotFoundError",
  "object-lock": "ObjectLockConfigurationNotFoundError",
};

/** Subresources of the S3 API that are not supported. */
const unserved = new Set([
  ...["replication", "ownershipControls", "policyStatus", "publicAccessBlock", "analytics"],
  ...["inventory", "metrics", "intelligent-tiering", "metadataTable", "metadataConfiguration", "session"],
]);

/** Returns undefined if the query names no setting. Throws if the setting is unset or unsupported. */
export function bucketConfiguration(query: URLSearchParams): string | undefined {
  for (const name of query.keys()) {
    const document = Object.hasOwn(documents, name) ? documents[name] : undefined;
    if (document !== undefined) return document;
    const code = Object.hasOwn(absences, name) ? absences[name] : undefined;
    if (code !== undefined) throw new S3Error(code, `The bucket has no ${name} configuration.`);
    if (unserved.has(name)) throw new S3Error("NotImplemented", `The bucket subresource ${name} is not supported.`);
  }
  return undefined;
}
