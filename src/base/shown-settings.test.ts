import assert from "node:assert/strict";
import { test } from "node:test";
import { SecretRedactor, secretsIn } from "./auth/secret-redaction.ts";
import { type SettingKey, secretsOf, settings, shownSetting } from "./config.ts";
import { loadConfig } from "./config-loader.ts";

const planted = "PLANTED";
const pem = `-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\n${planted}\n-----END EC PRIVATE KEY-----\n`;

/** What `config show`, a report or the error at start-up would show of the value. */
function shown(key: SettingKey, value: unknown): string {
  try {
    const { raw, config } = loadConfig({ flags: { [key]: value } });
    return JSON.stringify([shownSetting(key, raw[key]), shownSetting(key, config[key])]);
  } catch (error) {
    assert.equal((error as { code?: string }).code, "invalid");
    // A value may be valid alone, and contradict the other settings.
    const isRefused = (error as Error).message.includes(`${key} (from`);
    return (error as Error).message + (isRefused ? "" : JSON.stringify(shownSetting(key, value)));
  }
}

test("no single-valued setting shows a private key or the credentials of a URL, whether it accepts the value or not", () => {
  const values = [pem, `https://ann:${planted}@host/path`, `s3://bucket/path?sig=${planted}`];
  for (const key of Object.keys(settings) as SettingKey[]) {
    // Lists and maps split a text at commas and equals signs. Those that take addresses or secrets are tested below.
    if (/^(list|map)/.test(settings[key].kind)) continue;
    for (const value of values) assert.doesNotMatch(shown(key, value), /PLANTED/i, key);
  }
  const issuers = [{ issuer: "https://login.example", audience: "a", keys: values[1] }];
  assert.doesNotMatch(shown("access.issuers", issuers), /PLANTED/);
  assert.match(shown("hub.endpoint", "https://mirror.example/api/hf"), /"https:\/\/mirror.example\/api\/hf"/);
});

test("a journal store's options are hidden unless they are known to be public, or are references", () => {
  const key = "journal.zookeeper.storeOptions";
  const options = {
    endpoint: "https://s3.example",
    secretAccessKey: planted,
    sessionToken: "env:T",
    misspelt: planted,
  };
  assert.deepEqual(shownSetting(key, options), { ...options, secretAccessKey: "***", misspelt: "***" });
  for (const value of [
    `region=eu,secretAccessKey=${planted}`,
    `secretAccessKey=a,${planted}`,
    `{"secretAccessKey": "${planted}"`,
    { [`secretAccessKey:${planted}`]: null },
    { secretAccessKey: `“${planted}”` },
    { endpoint: `https://ann:${planted}@s3.example` },
    [`secretAccessKey=${planted}`],
  ]) {
    assert.doesNotMatch(shown(key, value), /PLANTED/, JSON.stringify(value));
  }
  // `journal migrate` sends the options to the masters.
  const { raw, config } = loadConfig({ flags: { [key]: options } });
  assert.deepEqual(raw[key], options);
  assert.deepEqual(secretsOf(config), [planted, planted]);
});

test("the headers and credentials for a collector are recognized in other texts", () => {
  const redactor = new SecretRedactor(
    secretsIn({
      OTEL_EXPORTER_OTLP_HEADERS: "x-team=PLANTED-one, authorization=Api-Key%20PLANTED%2Ftwo",
      OTEL_EXPORTER_OTLP_TRACES_HEADERS: "x=PLANTED-three==",
      OTEL_EXPORTER_OTLP_ENDPOINT: "https://ann:PLANTED-four@collector.example",
    }),
  );
  assert.equal(redactor.text("PLANTED-one PLANTED/two PLANTED-three== PLANTED-four"), "*** *** *** ***");
});
