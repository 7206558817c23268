/** A worker's report on the multipart uploads that its S3 gateway stages. A drain waits for them. */

import type { Static } from "typebox";
import { Count, Type } from "./schema.ts";

/** `refusesNew`: the worker knows that it is draining. */
export const StagedUploads = Type.Object({ count: Count, refusesNew: Type.Boolean() });
export type StagedUploads = Static<typeof StagedUploads>;
