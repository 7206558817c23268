/**
 * The controller's copy of its records, which the masters journal. Changes take effect here at once, so an outage of the
 * masters only costs what a restart of the controller would forget.
 */

import { recordLimits, type WorkloadRecord } from "../../base/models/workload-record.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { CallOptions } from "../../client/master-calls.ts";

type Client = Pick<HeadpondClient, "workloadRecords" | "changeWorkloadRecords">;

export class Records {
  readonly #client: Client;
  readonly #records = new Map<string, WorkloadRecord>();
  readonly #unsaved = new Set<string>();
  #isLoaded = false;

  constructor(client: Client) {
    this.#client = client;
  }

  get workloads(): string[] {
    return [...this.#records.keys()];
  }

  /** Does nothing once it has succeeded. */
  async load(call: CallOptions): Promise<void> {
    if (this.#isLoaded) return;
    const records = await this.#client.workloadRecords(call);
    for (const record of records) this.#records.set(record.workload, record);
    this.#isLoaded = true;
  }

  get(workload: string): WorkloadRecord | undefined {
    return this.#records.get(workload);
  }

  set(workload: string, record: WorkloadRecord | undefined): void {
    if (JSON.stringify(record) === JSON.stringify(this.#records.get(workload))) return;
    if (record === undefined) this.#records.delete(workload);
    else this.#records.set(workload, record);
    this.#unsaved.add(workload);
  }

  /** Saves the oldest changes. Removals come first, because they make space. */
  async save(call: CallOptions): Promise<void> {
    const isKept = (name: string): number => Number(this.#records.has(name));
    const names = [...this.#unsaved].sort((a, b) => isKept(a) - isKept(b)).slice(0, recordLimits.changesMax);
    if (names.length === 0) return;
    const set = names.flatMap((name) => this.#records.get(name) ?? []);
    await this.#client.changeWorkloadRecords({ set, remove: names.filter((name) => !this.#records.has(name)) }, call);
    for (const name of names) this.#unsaved.delete(name);
  }
}
