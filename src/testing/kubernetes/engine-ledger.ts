/** Records which version each engine has read, and finds the restarts that nothing called for. No I/O. */

export type Engine = {
  readonly uid: string;
  readonly name: string;
  readonly app: string;
  readonly node: string | undefined;
  /** By the checksum of what it has read. Undefined until it has started. */
  readonly version: number | undefined;
  readonly isReady: boolean;
  readonly restarts: number;
};

export class EngineLedger {
  readonly violations = new Set<string>();
  /** The latest version whose upload has begun. */
  newest = 0;
  /** The version on which engines are meant to crash. */
  bad: number | undefined;
  /** Engines of any version are meant to crash, and the alias may return meanwhile. */
  hasFault = false;
  /** The pods that the test itself is removing. */
  isDisturbed: (engine: Engine) => boolean = () => false;
  /** All that have started, by their uids. */
  readonly started = new Map<string, Engine>();
  engines: readonly Engine[] = [];

  /** `engines` are all that exist now, without those that are being deleted. */
  observe(engines: readonly Engine[]): void {
    for (const gone of this.hasFault
      ? []
      : this.engines.filter(({ uid }) => engines.every((each) => each.uid !== uid))) {
      if (gone.version === this.newest && gone.version !== this.bad && !this.isDisturbed(gone))
        this.violations.add(`${gone.name} was replaced, although it served the newest version, v${gone.version}`);
    }
    for (const engine of engines) {
      const { uid, name, version, restarts } = engine;
      if (version === undefined) continue;
      this.started.set(uid, engine);
      if (restarts > 0 && version !== this.bad && !this.hasFault)
        this.violations.add(`the engine of ${name} has crashed on v${version}`);
    }
    this.engines = engines;
  }
}
