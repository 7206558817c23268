/** A strict XML parser for the documents of object stores. It rejects DTDs, custom entities and deep nesting. */

import { SAXParser } from "sax";

const depthMax = 8;

export class XmlNode {
  /** The name without its namespace prefix. */
  readonly name: string;
  readonly attributes: Readonly<Record<string, unknown>>;
  readonly children: XmlNode[] = [];
  text = "";

  constructor(name: string, attributes: Readonly<Record<string, unknown>> = {}) {
    this.attributes = attributes;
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

/** Throws if the text is malformed, or if its root has another name. */
export function parseXml(text: string, rootName: string): XmlNode {
  const document = new XmlNode("");
  const open = [document];
  const add = (piece: string): void => {
    (open.at(-1) as XmlNode).text += piece;
  };
  const parser = new SAXParser(true, { position: false, strictEntities: true, maxTagDepth: depthMax });
  parser.onopentag = ({ name, attributes }) => {
    const node = new XmlNode(name.slice(name.indexOf(":") + 1), attributes);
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
  parser.write(text).close();
  const root = document.child(rootName);
  if (root === undefined) throw new Error(`The root element is not ${rootName}`);
  return root;
}
