/** XML encoding of object tags. */

import { checkTags, type ObjectTags } from "./object-notes.ts";
import { readXml } from "./xml-reading.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

export function taggingDocument(tags: ObjectTags): string {
  const elements = Object.entries(tags).map(([key, value]) =>
    xmlElement("Tag", xmlText("Key", key), xmlText("Value", value)),
  );
  return xmlDocument("Tagging", xmlElement("TagSet", ...elements));
}

/** Throws `MalformedXML`, `InvalidTag`. */
export function readTagging(text: string): ObjectTags {
  const tags = readXml(text, "Tagging").child("TagSet")?.all("Tag") ?? [];
  return checkTags(tags.map((tag) => [tag.value("Key") ?? "", tag.value("Value") ?? ""]));
}
