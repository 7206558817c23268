/**
 * SDK for administering masters: list, add, promote, remove and transfer leadership. Membership changes are idempotent,
 * and are retried until their outcome is known.
 */

import type { AuditQuery, RecordedEntry } from "../base/auth/audit.ts";
import type { FeatureLevelChange } from "../base/cluster.ts";
import { defined } from "../base/defined.ts";
import { isHeadpondError } from "../base/errors.ts";
import type { Revocations, RevocationTarget } from "../rpc/certificate-schemas.ts";
import type { JournalMove, MoveReport } from "../rpc/journal-schemas.ts";
import type { MemberList, SecretKeysReport, SecretKeysRequest } from "../rpc/master/administration.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const methods = masterService.methods;

/**
 * The masters of a cluster, for operators.
 *
 * @example
 * await client.membership.add("m4", "h4:7072");
 * await client.membership.promote("m4");
 */
export class Membership {
  readonly #masters: MasterCalls;

  /** @internal */
  constructor(masters: MasterCalls) {
    this.#masters = masters;
  }

  /** Lists the members, as seen by the responding master. */
  members(options: CallOptions = {}): Promise<MemberList> {
    return this.#masters.call(methods.members, {}, { ...options, readOnly: true });
  }

  /** Adds a learner with its journal address (`host:port`). Returns false if it is already a member. */
  async add(id: string, address: string, options: CallOptions = {}): Promise<boolean> {
    return (
      await this.#masters.call(methods.addMember, { id, address }, { ...options, retryUnknown: true, isLong: true })
    ).changed;
  }

  /** Makes a learner a voter once it has caught up. Returns false if it is already a voter. */
  async promote(id: string, options: CallOptions = {}): Promise<boolean> {
    return (await this.#masters.call(methods.promoteMember, { id }, { ...options, retryUnknown: true, isLong: true }))
      .changed;
  }

  /** Removes a member. Returns false if it does not exist. */
  async remove(id: string, options: CallOptions = {}): Promise<boolean> {
    return (await this.#masters.call(methods.removeMember, { id }, { ...options, retryUnknown: true, isLong: true }))
      .changed;
  }

  /** Runs one step of a journal migration on one master. Connect to that master alone, with `follow: false`. */
  move(request: JournalMove, options: CallOptions = {}): Promise<MoveReport> {
    return this.#masters.call(methods.journalMove, request, {
      ...options,
      ...(request.step === "report" ? { readOnly: true } : { retryUnknown: true, isLong: true }),
    });
  }

  /** Returns the newest `limit` matching entries of the responding master's audit log, oldest first. */
  async audit(query: AuditQuery, limit: number, options: CallOptions = {}): Promise<readonly RecordedEntry[]> {
    return (await this.#masters.call(methods.audit, { ...query, limit }, { ...options, readOnly: true })).entries;
  }

  /**
   * Makes all masters and workers refuse a certificate, for good. Throws `invalid` if a master or another worker uses it.
   *
   * @example
   * await client.membership.revokeCertificate({ client: "alice" });
   */
  revokeCertificate(target: RevocationTarget, options: CallOptions = {}): Promise<Revocations> {
    return this.#masters.call(methods.revokeCertificate, target, { ...options, retryUnknown: true });
  }

  /** Lists the revoked certificates. */
  async revokedCertificates(options: CallOptions = {}): Promise<Revocations["revoked"]> {
    return (await this.#masters.call(methods.revokedCertificates, {}, { ...options, readOnly: true })).revoked;
  }

  /** Runs one step of an encryption key rotation on one master. Connect to that master alone, with `follow: false`. */
  secretKeys(request: SecretKeysRequest, options: CallOptions = {}): Promise<SecretKeysReport> {
    return this.#masters.call(methods.secretKeys, request, {
      ...options,
      ...(request.step === "report" ? { readOnly: true } : { retryUnknown: true, isLong: true }),
    });
  }

  /**
   * Confirms an upgrade by raising the feature level, by default to the newest. Older releases cannot run the cluster
   * afterwards. Throws `unsupported`, naming the masters and workers that are too old or unreachable.
   */
  confirmUpgrade(
    options: CallOptions & {
      readonly level?: number;
      readonly dryRun?: boolean;
      readonly ignoreLostWorkers?: boolean;
    } = {},
  ): Promise<FeatureLevelChange> {
    const { level, dryRun = false, ignoreLostWorkers = false, ...call } = options;
    const request = { ...defined({ level }), dryRun, ignoreLostWorkers };
    return this.#masters.call(methods.raiseFeatureLevel, request, { ...call, retryUnknown: true });
  }

  /** Transfers leadership to `id`, or to the most up-to-date voter. Returns the new leader's id, if known. */
  async transfer(id: string | undefined, options: CallOptions = {}): Promise<string | undefined> {
    // The client may hear of the new leader before the old one has replied, and then stops waiting for that reply.
    if (id !== undefined)
      return (await this.#masters.call(methods.transferLeadership, { id }, { ...options, retryUnknown: true })).leader;
    const before = await this.#leader(options);
    try {
      return (await this.#masters.call(methods.transferLeadership, {}, options)).leader;
    } catch (error) {
      // Sent again, this request would make the new leader hand over too.
      const after = isHeadpondError(error, "unknown-outcome") ? await this.#leader(options) : before;
      if (after === before) throw error;
      return after;
    }
  }

  async #leader(options: CallOptions): Promise<string | undefined> {
    return (await this.members(options)).members.find(({ role }) => role === "leader")?.id;
  }
}
