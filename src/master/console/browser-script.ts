/**
 * The console's only script, which keeps a view live. It fetches the page again and patches the differences into the
 * document, so focus, selection, scroll position and typed text survive. Every view also works without it.
 */

/** The parts of the DOM that the script uses. The project is compiled without the browser's types. */
type DomNode = {
  readonly nodeName: string;
  nodeValue: string | null;
  textContent: string | null;
  hidden: boolean;
  readonly childNodes: Iterable<DomNode>;
  readonly classList: { toggle(name: string, isOn: boolean): void };
  readonly getAttributeNames?: () => string[];
  getAttribute(name: string): string | null;
  setAttribute(name: string, value: string): void;
  removeAttribute(name: string): void;
  isEqualNode(other: DomNode): boolean;
  replaceWith(other: DomNode): void;
  append(child: DomNode): void;
  remove(): void;
  focus(options?: { preventScroll: boolean }): void;
  contains(other: DomNode): boolean;
  querySelectorAll(selector: string): Iterable<DomNode>;
  querySelector(selector: string): DomNode | null;
  addEventListener(type: string, listener: (event: DomEvent) => void): void;
};
type DomEvent = { readonly key?: string; readonly target: DomNode; preventDefault(): void };
type Browser = {
  readonly document: DomNode & { readonly activeElement: DomNode };
  readonly location: { readonly href: string; reload(): void };
  readonly DOMParser: new () => { parseFromString(text: string, type: string): DomNode };
};

/** Runs in the browser, from its own source text: it must not use anything else in this file but types. */
function run({ document, location, DOMParser }: Browser): void {
  const refreshMs = 2000;
  const timeoutMs = 10_000;
  const main = document.querySelector("main");
  const toggle = document.querySelector("#live");
  document.addEventListener("keydown", (event) => {
    if (event.key !== "/" || event.target.nodeName === "INPUT") return;
    event.preventDefault();
    document.querySelector("#search")?.focus();
  });
  // A confirmation that no longer matches its options goes away until the next preview.
  main?.addEventListener("input", () => main.querySelector("#confirm")?.remove());
  if (main === null || toggle === null) return;

  const patch = (shown: DomNode, fresh: DomNode): void => {
    if (shown.isEqualNode(fresh)) return;
    if (shown.nodeName !== fresh.nodeName) return shown.replaceWith(fresh);
    if (shown.getAttributeNames === undefined || fresh.getAttributeNames === undefined) {
      shown.nodeValue = fresh.nodeValue;
      return;
    }
    for (const name of new Set([...shown.getAttributeNames(), ...fresh.getAttributeNames()])) {
      const value = fresh.getAttribute(name);
      if (value === null) shown.removeAttribute(name);
      else if (value !== shown.getAttribute(name)) shown.setAttribute(name, value);
    }
    const olds = [...shown.childNodes];
    const freshNodes = [...fresh.childNodes];
    for (const [i, child] of freshNodes.entries()) {
      const old = olds[i];
      if (old === undefined) shown.append(child);
      else patch(old, child);
    }
    for (const old of olds.slice(freshNodes.length)) old.remove();
  };

  /** Nodes are patched by position, so a new row gives a link another target. The focus stays with the target. */
  const update = (fresh: DomNode): void => {
    const focused = document.activeElement;
    const href = main.contains(focused) ? focused.getAttribute("href") : null;
    patch(main, fresh);
    if (href === null || (main.contains(focused) && focused.getAttribute("href") === href)) return;
    const same = [...main.querySelectorAll("a")].find((link) => link.getAttribute("href") === href);
    (same ?? main).focus({ preventScroll: true });
  };

  let isLive = true;
  let updated = new Date();
  const show = (isOffline: boolean): void => {
    toggle.textContent = !isLive ? "Paused" : isOffline ? `No answer since ${updated.toLocaleTimeString()}` : "Live";
    toggle.setAttribute("aria-pressed", String(isLive));
    toggle.classList.toggle("bad", isOffline);
  };
  const refresh = async (): Promise<void> => {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(timeoutMs) });
    if (response.status === 401) return location.reload();
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html").querySelector("main");
    if (fresh === null) throw new Error("the response is not a page of the console");
    if (isLive) update(fresh);
    updated = new Date();
    show(false);
  };
  const loop = (): void => {
    const done = isLive && !document.hidden ? refresh().catch(() => show(true)) : Promise.resolve();
    void done.then(() => setTimeout(loop, refreshMs));
  };
  toggle.hidden = false;
  toggle.addEventListener("click", () => {
    isLive = !isLive;
    show(false);
  });
  setTimeout(loop, refreshMs);
}

export const browserScript = `"use strict";(${run.toString()})(window);`;
