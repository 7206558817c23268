import assert from "node:assert/strict";
import { test } from "node:test";
import { withoutSecrets } from "./shown-arguments.ts";

test("secrets on a command line are not shown, and all else is", () => {
  const shown = withoutSecrets(["mount", "/m", "s3://b", "--option", "secretAccessKey=a=b", "--option", "region=eu"]);
  assert.equal(shown?.join(" "), "mount /m s3://b --option secretAccessKey=*** --option region=eu");
  const receiver = withoutSecrets([
    "hooks",
    "add",
    "out",
    "chat",
    "--url",
    "https://chat.example/T0/B0",
    "--on",
    "ready",
  ]);
  assert.equal(receiver?.join(" "), "hooks add out chat --url https://chat.example/*** --on ready");
  for (const [word, wanted] of [
    ["--url=https://chat.example/T0/B0", "--url=https://chat.example/***"],
    ["--option=authorization=Bearer x", "--option=authorization=***"],
    ["gateways.s3Keys=A=b", "gateways.s3Keys=***"],
    ["journal.zookeeper.storeOptions=region=eu,secretAccessKey=b", "journal.zookeeper.storeOptions=***"],
    ["https://ann:pw@store.example/a?sig=x", "https://***@store.example/a?***"],
    ["hp1.eyJh", "***"],
    ["hp_alice_x", "***"],
  ] as const) {
    assert.deepEqual(withoutSecrets([word]), [wanted]);
  }
  for (const word of [
    "token=env:HF",
    "credentials=file:/a",
    "hub.tokenFile=/run/token",
    "h1:7070",
    "key",
    "name=key",
  ]) {
    assert.equal(withoutSecrets([word]), undefined, word);
  }
});
