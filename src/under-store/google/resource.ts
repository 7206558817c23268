/** The fields of an object that Headpond reads from Google Cloud Storage. */

/** Object fields to request in listings; `objectFields` adds the metadata with the write marker. */
export const listedFields = "name,size,generation,timeCreated,crc32c";
export const objectFields = `${listedFields},metadata`;

/** The object resource of the JSON API. */
export type GoogleResource = {
  readonly name: string;
  readonly size?: string;
  readonly generation?: string;
  readonly timeCreated?: string;
  /** Four bytes in base64. Listings omit it for an object with a customer-managed key. */
  readonly crc32c?: string;
  readonly metadata?: Readonly<Record<string, string>>;
};

/** Metadata key that stores the write marker. */
export const markName = "headpond-write";
