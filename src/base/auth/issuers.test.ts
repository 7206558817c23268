import assert from "node:assert/strict";
import { test } from "node:test";
import { loadConfig } from "../config-loader.ts";
import type { TokenIssuer } from "./access.ts";
import { issuerWarnings, ownerOf } from "./issuers.ts";

const plain: TokenIssuer = {
  issuer: "https://id.test",
  audience: "headpond",
  name: "sub",
  groups: "groups",
  prefix: "",
};

function owner(claims: object, settings: Partial<TokenIssuer> = {}, others: readonly TokenIssuer[] = []) {
  const issuer = { ...plain, ...settings };
  const { name, groups } = ownerOf({ sub: "ann", exp: 1, ...claims }, issuer, [issuer, ...others]);
  return { name, groups };
}

test("groups are found where common providers put them", () => {
  for (const [provider, groups, claims, expected] of [
    ["Keycloak realm roles", "realm_access.roles", { realm_access: { roles: ["a", "b"] } }, ["a", "b"]],
    [
      "Keycloak client roles",
      "resource_access.ml.app.roles",
      { resource_access: { "ml.app": { roles: ["a"] } } },
      ["a"],
    ],
    ["Keycloak group paths", "groups", { groups: ["/research/vision"] }, ["/research/vision"]],
    ["Auth0", "https://acme.test/groups", { "https://acme.test/groups": ["a"] }, ["a"]],
    ["Cognito", "cognito:groups", { "cognito:groups": ["a"] }, ["a"]],
    ["Kubernetes", "kubernetes.io.namespace", { "kubernetes.io": { namespace: "ml" } }, ["ml"]],
    ["one group as a string", "groups", { groups: "ML Team" }, ["ML Team"]],
    ["a literal name before a nested one", "a.b", { "a.b": ["literal"], a: { b: ["nested"] } }, ["literal"]],
    ["no groups", "realm_access.roles", { realm_access: null }, []],
    ["an inherited property", "constructor.name", {}, []],
  ] as const) {
    assert.deepEqual(owner(claims, { groups }).groups, expected, provider);
  }
  const pod = { "kubernetes.io": { serviceaccount: { name: "vllm" } } };
  assert.equal(owner(pod, { name: "kubernetes.io.serviceaccount.name", prefix: "pod:" }).name, "pod:vllm");
});

test("an email address is a name only if it is verified, or the issuer does not say", () => {
  const as = (verified: unknown) => owner({ email: "a@acme.test", email_verified: verified }, { name: "email" });
  for (const verified of [true, "true", undefined]) assert.equal(as(verified).name, "a@acme.test");
  for (const verified of [false, "false", "", 0, null]) assert.throws(() => as(verified), { code: "unauthenticated" });
});

test("a token cannot claim a reserved name, or the names of an issuer with a longer prefix", () => {
  const pods = { ...plain, issuer: "https://pods.test", prefix: "pod:" };
  for (const sub of ["anonymous", "everyone", "group:admins", "pod:vllm", "ann\nroot"]) {
    assert.throws(() => owner({ sub }, {}, [pods]), { code: "unauthenticated" }, sub);
  }
  assert.deepEqual(owner({ groups: ["pod:ml", "ml"] }, {}, [pods]).groups, ["ml"]);
  assert.equal(owner({}, { prefix: "pod:" }, [plain]).name, "pod:ann");
});

test("issuer settings that cannot work or are ambiguous are refused", () => {
  const one = { issuer: "https://id.test", audience: "headpond" };
  const two = { ...one, issuer: "https://other.test" };
  const load = (...issuers: object[]) => loadConfig({ file: { access: { issuers } } }).config["access.issuers"];
  assert.throws(() => load(one, two), /own prefix/);
  assert.throws(() => load(one, { ...one, prefix: "a:" }), /listed twice/);
  assert.throws(() => load({ ...one, issuer: "http://id.test" }), /https/);
  assert.throws(() => load({ ...one, keys: "http://id.test/keys" }), /https/);
  assert.throws(() => load({ ...one, groups: ["roles", "groups"] }), /one claim/);
  assert.throws(() => load({ ...one, prefix: "group:" }), /prefix/);
  const warnings = issuerWarnings(load(one, { ...two, prefix: "pod:" }));
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /id\.test has no prefix/);
});
