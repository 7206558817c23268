/** Marks the tests that only the release check runs (`npm run test:release`), because they are too slow for each change. */

export const isReleaseCheck = process.env["HEADPOND_TEST_RELEASE"] === "1";

/** For a test's `skip` option. `scripts/test.mjs` recognizes this reason, and lists such tests apart from other skips. */
export const releaseOnly: string | false = !isReleaseCheck && "release check only";

/** Installs a program in the release check. In other runs it counts as missing, so that its tests are skipped. */
export async function installForRelease<T>(install: () => Promise<T>): Promise<T | { readonly missing: string }> {
  return releaseOnly === false ? install() : { missing: releaseOnly };
}
