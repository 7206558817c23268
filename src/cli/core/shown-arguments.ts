/**
 * What lists of processes show of a command line: everybody on the machine can read those. Node writes a process's title over its arguments, so a secret is there for the moment
 * in which Node starts only; `--secret` of `mount` avoids that, too.
 */

/** Tokens of `certs invite`, and those of people and programs. */
const tokenPattern = /^(hp1\.|hp_)/;
const secretPattern =
  /^((?:--[\w-]+=)?[\w.-]*(?:secret|passw|token|credential|authorization|key)[\w.-]*(?<!file)=)(?!env:|file:)./i;

/** Of a webhook's receiver: what follows its host lets anybody write there. */
const receiverPattern = /^((?:--url=)?https?:\/\/[^/?#]*).+$/is;

/** The words with their secrets replaced; undefined: there are none. */
export function withoutSecrets(words: readonly string[]): readonly string[] | undefined {
  const shown = words.map((word, i) => {
    if (words[i - 1] === "--url" || word.startsWith("--url=")) return word.replace(receiverPattern, "$1/***");
    if (tokenPattern.test(word)) return "***";
    const name = secretPattern.exec(word)?.[1];
    return name === undefined ? word : `${name}***`;
  });
  return shown.some((word, i) => word !== words[i]) ? shown : undefined;
}

export function hideSecretsOfProcess(): void {
  const shown = withoutSecrets(process.argv.slice(1));
  if (shown !== undefined) process.title = [process.argv0, ...process.execArgv, ...shown].join(" ");
}
