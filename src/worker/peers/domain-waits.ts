/**
 * Prevents wait cycles between regions for one block; pure. Regions with different prices or worker lists could wait
 * for each other. Each request therefore names all regions that wait for it: none of those is asked, and a running
 * request to one of them is abandoned.
 */

export class DomainWaits {
  readonly #domains = new Set<string>();
  #source: { readonly domain: string; readonly leave: () => void } | undefined;

  /** Regions that wait, directly or indirectly. */
  get domains(): ReadonlySet<string> {
    return this.#domains;
  }

  /**
   * Adds waiting regions; `self` is this worker's region. If the block is being requested from one of them, the region
   * with the smaller name backs off. Every cycle has such an edge, so longer cycles break too.
   */
  add(domains: Iterable<string>, self: string): void {
    for (const domain of domains) if (domain !== self) this.#domains.add(domain);
    const source = this.#source;
    if (source !== undefined && this.#domains.has(source.domain) && self < source.domain) source.leave();
  }

  /** Records a request to a region until the returned function is called. */
  begin(domain: string, leave: () => void): () => void {
    const source = { domain, leave };
    this.#source = source;
    return () => {
      if (this.#source === source) this.#source = undefined;
    };
  }
}
