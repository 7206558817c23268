/** The console's only way to make markup: a template that escapes every value unless it is markup itself. */

export class Html {
  readonly text: string;

  /** For the `html` template only. */
  constructor(text: string) {
    this.text = text;
  }
}

/** `false` and `undefined` render as nothing, so that `condition && html`…`` works. */
export type Content = Html | string | number | false | undefined | readonly Content[];

/** Values must stand in text or in double-quoted attributes. */
export function html(strings: TemplateStringsArray, ...values: readonly Content[]): Html {
  return new Html(strings.reduce((text, next, i) => text + render(values[i - 1]) + next));
}

/** The address of a view. All views are siblings and addresses are relative, so the console works behind a prefix. */
export function address(view: string, query: Readonly<Record<string, string | number | undefined>> = {}): string {
  const pairs = Object.entries(query).flatMap(([name, value]): [string, string][] =>
    value === undefined || value === "" ? [] : [[name, String(value)]],
  );
  return `./${view}${pairs.length === 0 ? "" : `?${new URLSearchParams(pairs).toString().replaceAll("%2F", "/")}`}`;
}

const entities: Readonly<Record<string, string>> = {
  "&": "&amp;",
  "<": "&lt;",
  ">": "&gt;",
  '"': "&quot;",
  "'": "&#39;",
};

function render(content: Content): string {
  if (content === undefined || content === false) return "";
  if (content instanceof Html) return content.text;
  if (typeof content === "object") return content.map(render).join("");
  return String(content).replace(/[&<>"']/g, (character) => entities[character] ?? "");
}
