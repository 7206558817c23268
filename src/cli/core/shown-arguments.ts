/**
 * Hides secrets from process listings, which all local users can read. Setting the process title overwrites the
 * arguments, so a secret is visible only while Node starts. `mount --secret` avoids even that.
 */

import { withoutCredentials } from "../../base/auth/secret-redaction.ts";

/** Invitation tokens and access tokens. */
const tokenPattern = /^(hp1\.|hp_)/;
const secretPattern =
  /^((?:--[\w-]+=)?[\w.-]*(?:secret|passw|token|credential|authorization|key|storeOptions)[\w.-]*(?<!file)=)(?!env:|file:)./i;

/** A webhook URL's path is a secret, since it lets anyone post there. */
const receiverPattern = /^((?:--url=)?https?:\/\/[^/?#]*).+$/is;

/** Returns the words with their secrets masked, or undefined if there are none. */
export function withoutSecrets(words: readonly string[]): readonly string[] | undefined {
  const shown = words.map((word, i) => {
    if (words[i - 1] === "--url" || word.startsWith("--url=")) return word.replace(receiverPattern, "$1/***");
    if (tokenPattern.test(word)) return "***";
    const name = secretPattern.exec(word)?.[1];
    return name === undefined ? withoutCredentials(word) : `${name}***`;
  });
  return shown.some((word, i) => word !== words[i]) ? shown : undefined;
}

export function hideSecretsOfProcess(): void {
  const shown = withoutSecrets(process.argv.slice(1));
  if (shown !== undefined) process.title = [process.argv0, ...process.execArgv, ...shown].join(" ");
}
