/** The options of a site's mount of its home that the site sets itself. An operator does not have the token. */

const managedNames = ["ca", "serverName", "site", "token"];

type Options = Readonly<Record<string, string>>;

/** The names of the options that an update of a mount leaves in place: none, unless it is a site's and gets no token. */
export function optionsKeptByUpdate(present: Options, given: Options): readonly string[] {
  if (present["site"] === undefined || given["token"] !== undefined) return [];
  return managedNames.filter((name) => given[name] === undefined);
}
