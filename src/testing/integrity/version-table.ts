/** The meaning of each difference from a published version. docs/reference/publishing.md has a short form. */

import { createCipheriv } from "node:crypto";
import { KiB } from "../../base/units.ts";
import { manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { safetensors } from "../fixtures/weight-files.ts";

/** Undefined deletes the file. */
export type Files = Readonly<Record<string, string | Buffer | undefined>>;

export type Row = {
  readonly situation: string;
  /** If the version's own directory is edited so. */
  readonly outcome: "same" | "new" | "damage";
  /** Another directory with this difference is a `copy`. By default it is a version of its own. */
  readonly elsewhere?: "copy" | "refused by publish";
  /** `publish` makes a version of it, although it is housekeeping. */
  readonly isUploaded?: true;
  /** In addition to `model`. */
  readonly before?: Files;
  readonly edit: Files;
  /** What the refusal of damage says. */
  readonly says?: RegExp;
  /** Makes a new version of the damage. Otherwise the edit is undone. */
  readonly finish?: Files;
};

export function tensor(seed: number, sizeBytes = 4 * KiB): Buffer {
  const file = safetensors([sizeBytes]);
  const noise = createCipheriv("aes-128-ctr", Buffer.alloc(16, seed), Buffer.alloc(16));
  return file.fill(noise.update(Buffer.alloc(sizeBytes)), file.length - sizeBytes);
}

export const large = (seed: number, blocks = 1): Buffer => tensor(seed, blocks * manifestBlockBytes + KiB);
const indexOf = (...names: string[]) => ({
  "model.safetensors.index.json": JSON.stringify({ weight_map: Object.fromEntries(names.entries()) }),
});
export const [one, two] = ["model-00001-of-00002.safetensors", "model-00002-of-00002.safetensors"] as const;
const sharded = { [one]: large(1), [two]: large(2) };
const mixed = /shards do not belong together.*frozen layers/;
const each = (content: string | undefined, ...names: string[]): Files =>
  Object.fromEntries(names.map((name) => [name, content]));
const edited = (...names: string[]) => ({
  situation: `${names.join(", ")} edited`,
  before: each("[1]", ...names),
  edit: each("[2]", ...names),
});
const deleted = (...names: string[]) => ({
  situation: `${names.join(", ")} deleted`,
  before: each("[1]", ...names),
  edit: each(undefined, ...names),
});
const added = (...names: string[]) => ({ situation: `${names.join(", ")} added`, edit: each("[1]", ...names) });

export const model: Files = { [one]: tensor(1), [two]: tensor(2), ...indexOf(one, two), "config.json": "{}" };

export const table: readonly Row[] = [
  { ...deleted("optimizer.pt", "trainer_state.json"), outcome: "same", elsewhere: "copy" },
  { ...deleted("optimizer_0/a.distcp"), outcome: "same", elsewhere: "copy", isUploaded: true },
  { ...deleted("checkpoint-5/model.safetensors"), outcome: "same", elsewhere: "copy" },
  { ...edited("train.log", "wandb/run.json"), outcome: "same", elsewhere: "copy" },
  { situation: "all files encrypted again", edit: model, outcome: "same", elsewhere: "copy" },
  { ...edited("LICENSE"), outcome: "same", isUploaded: true },
  { ...edited("train.sh", "eval/config.json"), outcome: "same", isUploaded: true },
  { ...added("results.csv", "loss.png"), outcome: "same" },
  { ...added("voices.xyz", "generated_predictions.jsonl"), outcome: "same", isUploaded: true },
  { ...deleted("original/consolidated.00.pth"), outcome: "same", isUploaded: true },
  { ...edited("README.md", "scaler.pt"), outcome: "same" },

  { ...edited("generation_config.json"), outcome: "new" },
  { ...edited("score_config.json"), outcome: "new" },
  { ...edited("hparams.yaml"), outcome: "new" },
  { ...edited("labels.csv"), outcome: "new" },
  { ...added("chat_template.jinja"), outcome: "new" },
  { ...deleted("train.py"), outcome: "new" },
  {
    ...edited("doc_encoder/config.json"),
    before: { "doc_encoder/config.json": "{}", "doc_encoder/model.safetensors": tensor(3) },
    outcome: "new",
  },
  {
    situation: "the VAE replaced",
    before: { "vae/model.safetensors": large(3) },
    edit: { "vae/model.safetensors": large(4) },
    outcome: "new",
  },
  {
    situation: "all shards replaced, one only at its ends",
    before: { [one]: large(1), [two]: large(2, 2) },
    edit: {
      [one]: large(3),
      [two]: large(2, 2)
        .fill(7, KiB, 2 * KiB)
        .fill(7, 2 * manifestBlockBytes),
    },
    outcome: "new",
  },

  {
    situation: "a sync stopped half way",
    before: sharded,
    edit: { [one]: large(3) },
    finish: { [two]: large(4) },
    outcome: "damage",
    says: mixed,
  },
  {
    situation: "a sync of small shards stopped half way",
    edit: { [one]: tensor(3) },
    finish: { [two]: tensor(4) },
    outcome: "damage",
    says: /belong together|is damaged/,
  },
  {
    situation: "a shard that only its index identifies replaced",
    before: { "experts.safetensors": tensor(3), ...indexOf(one, two, "experts.safetensors") },
    edit: { "experts.safetensors": tensor(4, KiB) },
    outcome: "damage",
    says: mixed,
  },
  { situation: "the shards swapped", edit: { [one]: model[two], [two]: model[one] }, outcome: "damage", says: mixed },
  {
    situation: "one wrong block",
    before: { [one]: large(1) },
    edit: { [one]: large(1).fill(7, KiB, KiB + 8) },
    outcome: "damage",
    says: /wrong block|belong together/,
  },
  {
    situation: "a shard truncated",
    edit: { [one]: tensor(1).subarray(0, -1) },
    outcome: "damage",
    elsewhere: "refused by publish",
    says: /is damaged/,
  },
  {
    situation: "a shard deleted",
    edit: { [one]: undefined },
    outcome: "damage",
    elsewhere: "refused by publish",
    says: /lacks|1 of the 2 files/,
  },
  { ...deleted("tokenizer_config.json"), outcome: "damage", says: /lacks.*_SUCCESS/ },
  { ...deleted("selected_tags.csv"), outcome: "damage", says: /lacks.*_SUCCESS/ },
];
