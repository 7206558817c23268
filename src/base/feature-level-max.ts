/** The newest feature level (namespace/feature-level.ts). Workers report it too, and may not import the namespace. */

export const newestFeatureLevel = 19;
