/** Parses request XML strictly; a lenient parser could delete the wrong object. */

import { parseXml, type XmlNode } from "../../base/xml.ts";
import { S3Error } from "./s3-error.ts";

/** Throws `MalformedXML`, also if the root has another name. */
export function readXml(text: string, rootName: string): XmlNode {
  try {
    return parseXml(text, rootName);
  } catch (error) {
    throw malformed((error as Error).message, error);
  }
}

export function malformed(why: string, cause?: unknown): S3Error {
  const message = `The XML you provided was not well-formed or did not validate against our published schema: ${why}.`;
  return new S3Error("MalformedXML", message, { cause });
}
