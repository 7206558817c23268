/** Builds the lines of a response's head. Names and values are validated, so that no value can start a new line. */

/** An `import` would evaluate all exports, including a second HTTP client: up to 50 ms and 5 to 16 MB per process. */
const { STATUS_CODES: reasons } = process.getBuiltinModule("node:http");

/** Header names, with the last line made for each. Most values repeat from response to response. */
const namesMax = 1000;

type FieldValue = string | number | readonly string[];
/** The headers that affect the framing of the response or that the server would add. */
const roles = ["connection", "transfer-encoding", "content-length", "date"] as const;

type KnownName = {
  readonly lowerCase: string;
  readonly role: (typeof roles)[number] | undefined;
  value: FieldValue | undefined;
  line: string;
};

const knownNames = new Map<string, KnownName>();

/** Header fields. Setting a name again replaces its value, whatever its case. */
export class ResponseFields {
  /** The value of `content-length`. */
  lengthBytes: number | undefined;
  hasDate = false;
  /** Whether `connection: close` was set. The server writes that header and `transfer-encoding` itself. */
  closes = false;
  readonly #names: string[] = [];
  readonly #lines: string[] = [];

  /** Throws a `TypeError` for a character that HTTP does not allow. */
  set(name: string, value: FieldValue): void {
    const known = knownNames.get(name) ?? learn(name);
    if (known.value !== value) {
      known.line = typeof value === "object" ? value.map((each) => lineOf(name, each)).join("") : lineOf(name, value);
      known.value = typeof value === "object" ? undefined : value;
    }
    switch (known.role) {
      case "connection":
        this.closes = /\bclose\b/i.test(known.line);
        return;
      case "transfer-encoding":
        return;
      case "content-length":
        this.lengthBytes = Number(value);
        break;
      case "date":
        this.hasDate = true;
        break;
      case undefined:
    }
    const index = this.#names.indexOf(known.lowerCase);
    this.#lines[index === -1 ? this.#names.push(known.lowerCase) - 1 : index] = known.line;
  }

  text(): string {
    return this.#lines.join("");
  }
}

export function statusLine(status: number): string {
  return `HTTP/1.1 ${status} ${reasons[status] ?? "Unknown"}\r\n`;
}

let date = { second: 0, line: "" };

export function dateLine(): string {
  const second = Math.floor(Date.now() / 1000);
  if (second !== date.second) date = { second, line: `Date: ${new Date(second * 1000).toUTCString()}\r\n` };
  return date.line;
}

function learn(name: string): KnownName {
  if (!/^[!#$%&'*+\-.^_`|~0-9A-Za-z]+$/.test(name)) throw new TypeError(`${JSON.stringify(name)} is not a header name`);
  // As a property key the name is interned, so that comparing two names is comparing two pointers.
  const [lowerCase = ""] = Object.keys({ [name.toLowerCase()]: 0 });
  const known = { lowerCase, role: roles.find((role) => role === lowerCase), value: undefined, line: "" };
  if (knownNames.size >= namesMax) knownNames.clear();
  knownNames.set(name, known);
  return known;
}

function lineOf(name: string, value: string | number): string {
  const line = `${name}: ${value}\r\n`;
  if (typeof value === "number" || /^[\t\x20-\x7e\x80-\xff]*\r\n$/.test(line)) return line;
  throw new TypeError(`the value of the header ${name} has a character that HTTP does not allow`);
}
