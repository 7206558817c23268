import { test } from "node:test";
import { driveMutations } from "../integrity/drive-mutations.ts";
import { integrityMutations } from "../integrity/mutations.ts";
import { mountMutations } from "../mounts/mutations.ts";
import { teamMutations } from "../teams/mutations.ts";
import { masterMutations } from "./master-simulator-mutations.ts";
import { editedTexts } from "./planted-copy.ts";
import { mutations } from "./raft-core-mutations.ts";
import { sharedMutations } from "./shared-mutations.ts";
import { writeMutations } from "./write-simulator-mutations.ts";

test("the planted bugs of the slower tiers still apply to the sources", () => {
  const lists = [driveMutations, integrityMutations, masterMutations, mutations, sharedMutations, writeMutations];
  for (const { name, edits } of [...lists.flat(), ...teamMutations]) editedTexts(name, edits);
  for (const { name, edit } of mountMutations) editedTexts(name, [edit]);
});
