/** Generates calls of masters and workers from their schemas, so that a new method is tried without a change here. */

import { Check } from "typebox/value";
import type { Random } from "../../base/random.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { AnyMethod } from "../../rpc/method.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { sampleRequest } from "../fixtures/sample-requests.ts";

export type Vocabulary = {
  readonly ownPaths: readonly string[];
  readonly otherPaths: readonly string[];
  /** Values by the name of their field. Those that do not fit its schema are skipped. */
  readonly fields: Readonly<Record<string, readonly unknown[]>>;
};

const pathFields = ["path", "paths", "from", "target", "match", "base", "within", "linkTarget"];
const ofWorkers = Object.values<AnyMethod>(workerService.methods);
const all = [...Object.values<AnyMethod>(masterService.methods), ...ofWorkers];

/** The request has the field `subject`, unless that is empty. */
export function randomCall(random: Random, subject: string, { ownPaths, otherPaths, fields }: Vocabulary) {
  const fits = ({ request }: AnyMethod) => subject in ((request as { properties?: object }).properties ?? {});
  const method = random.pick(subject === "" ? all : all.filter(fits));
  const request = sampleRequest(method, random.pick(ownPaths), undefined, {
    includes: (field) => field === subject || random.chance(field === "path" ? 0.7 : 0.25),
    valueOf(field, schema) {
      if (schema.type === "boolean") return random.chance(0.5);
      const isPath = pathFields.includes(field) || (method.name === "rename" && field === "to");
      const known = (isPath ? random.pick([ownPaths, otherPaths]) : fields[field]) ?? schema.enum ?? [];
      const fitting = known.flatMap((value) => [value, [value]]).filter((value) => Check(schema, value));
      return random.pick(fitting);
    },
  }) as object;
  return { method, request, isForWorker: ofWorkers.includes(method) };
}
