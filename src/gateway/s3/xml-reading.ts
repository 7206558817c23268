/**
 * Strict parser for request XML; a lenient one could delete the wrong object. It rejects DTDs, custom entities and deep
 * nesting, which the API does not use.
 */

import { SAXParser } from "sax";
import { S3Error } from "./s3-error.ts";

const depthMax = 8;

export class XmlNode {
  /** The name without its namespace prefix. */
  readonly name: string;
  readonly children: XmlNode[] = [];
  text = "";

  constructor(name: string) {
    this.name = name;
  }

  /** The first child of that name. */
  child(name: string): XmlNode | undefined {
    return this.children.find((child) => child.name === name);
  }

  all(name: string): readonly XmlNode[] {
    return this.children.filter((child) => child.name === name);
  }

  /** The text of a child. */
  value(name: string): string | undefined {
    return this.child(name)?.text;
  }
}

/** Throws `MalformedXML`, also if the root has another name. */
export function readXml(text: string, rootName: string): XmlNode {
  const document = new XmlNode("");
  const open = [document];
  const add = (piece: string): void => {
    (open.at(-1) as XmlNode).text += piece;
  };
  const parser = new SAXParser(true, { position: false, strictEntities: true, maxTagDepth: depthMax });
  parser.onopentag = ({ name }) => {
    const node = new XmlNode(name.slice(name.indexOf(":") + 1));
    open.at(-1)?.children.push(node);
    open.push(node);
  };
  parser.onclosetag = () => void open.pop();
  parser.ontext = add;
  parser.oncdata = add;
  parser.ondoctype = () => {
    throw new Error("Document types are not read");
  };
  parser.onerror = (error) => {
    throw error;
  };
  try {
    parser.write(text).close();
  } catch (error) {
    throw malformed((error as Error).message, error);
  }
  const root = document.child(rootName);
  if (root === undefined) throw malformed(`The root element is not ${rootName}`);
  return root;
}

export function malformed(why: string, cause?: unknown): S3Error {
  const message = `The XML you provided was not well-formed or did not validate against our published schema: ${why}.`;
  return new S3Error("MalformedXML", message, { cause });
}
