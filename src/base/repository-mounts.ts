/** Compares the normalized URIs of mounts of one repository, in a registry or on the Hub. */

/** Whether they differ only in their tag, digest, pattern of tags or Hub revision. */
export function isSameRepository(one: string, other: string): boolean {
  const repository = repositoryOf(one);
  return (
    repository !== undefined &&
    repository === repositoryOf(other) &&
    showsTags({ uri: one }) === showsTags({ uri: other })
  );
}

/** Whether the mount shows the tags of a registry as version directories. */
export function showsTags({ uri }: { readonly uri: string }): boolean {
  return uri.startsWith("oci://") && uri.includes("*");
}

/** Whether the directories in `path` are tags. Listing the files of all of them would download every image. */
export function isTagsDirectory(
  path: string,
  mount: { readonly path: string; readonly uri: string } | undefined,
): boolean {
  return mount?.path === path && showsTags(mount);
}

function repositoryOf(uri: string): string | undefined {
  return /^(?:oci:\/\/[^/]+\/[^:@]+|hf:\/\/[^@]+)/.exec(uri)?.[0];
}
