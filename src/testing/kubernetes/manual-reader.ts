/** Does what a section of the manual says: runs its commands, applies its manifests and writes its files of values. */

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import type { Laptop } from "./laptop.ts";
import { checkout } from "./scripts.ts";

/** Text of the pages, and what replaces it. Further lines get the indentation of the first. */
export type Substitutions = Readonly<Record<string, string>>;

const block = /^```(\w*)\n(.*?)^```$/gms;
const addAndUpgrade = /add `([^`]+)` to `(\w+\.yaml)`, and \[upgrade[^\]]*\]\(([^)]+)\)/;

/** `link` is `PATH#ANCHOR`, from the root of the repository. A section ends at the next heading of any level. */
function sectionOf(link: string): string {
  const [path = "", anchor] = link.split("#");
  const anchorOf = (text: string) => text.split("\n", 1).join().toLowerCase().replaceAll(" ", "-");
  const sections = readFileSync(join(checkout, path), "utf8").split(/^##+ /m);
  return sections.find((text) => anchorOf(text) === anchor) ?? assert.fail(`there is no section ${link}`);
}

/** The section's first block in that language. */
export function exampleOf(link: string, language: string): string {
  const found = [...sectionOf(link).matchAll(block)].find((each) => each[1] === language);
  return found?.[2] ?? assert.fail(`${link} has no ${language} block`);
}

export class ManualReader {
  /** The texts that no example has had so far. */
  readonly unusedSubstitutions: Set<string>;
  readonly #laptop: Laptop;
  readonly #substitutions: Substitutions;

  constructor(laptop: Laptop, substitutions: Substitutions) {
    this.#laptop = laptop;
    this.#substitutions = substitutions;
    this.unusedSubstitutions = new Set(Object.keys(substitutions));
  }

  /** Returns the output of the section's commands. */
  async follow(link: string): Promise<string> {
    const parts = sectionOf(link).split(block);
    let output = "";
    while (parts.length > 0) {
      const [prose = "", language, example = ""] = parts.splice(0, 3);
      const [, value, file = "", upgrade = ""] = addAndUpgrade.exec(prose) ?? [];
      if (value !== undefined) {
        this.#write(file, `${value}\n`, "a");
        output += await this.follow(join(dirname(link), upgrade));
      }
      if (language === "sh") output += await this.run(example);
      else if (language === "console") output += await this.run(example.match(/(?<=^\$ ).*/gm)?.join("\n") ?? "");
      else if (example.startsWith("apiVersion:")) output += await this.apply(example);
      else if (language === "yaml") {
        const [, verb, name = ""] =
          /(Write|Add this to)[^`]*`(\w+\.yaml)`/.exec(prose) ?? assert.fail(`${link} names no file for:\n${example}`);
        this.#write(name, example, verb === "Write" ? "w" : "a");
      }
    }
    return output;
  }

  run(commands: string): Promise<string> {
    return this.#laptop.run(this.#substitute(commands));
  }

  apply(manifest: string, context = "home"): Promise<string> {
    this.#write("manifest.yaml", manifest, "w");
    return this.#laptop.run(`kubectl --context ${context} apply -f manifest.yaml`);
  }

  #write(name: string, text: string, flag: "w" | "a"): void {
    writeFileSync(join(this.#laptop.directory, name), this.#substitute(text), { flag });
  }

  #substitute(text: string): string {
    return text.replaceAll(/^( *).+/gm, (original, indentation: string) => {
      let line = original;
      for (const [from, to] of Object.entries(this.#substitutions)) {
        if (!original.includes(from)) continue;
        this.unusedSubstitutions.delete(from);
        line = line.replace(from, () => to.replaceAll("\n", `\n${indentation}`));
      }
      return line;
    });
  }
}
