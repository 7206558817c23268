import assert from "node:assert/strict";
import { posix } from "node:path";
import { test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import { digestOf, orasLayer } from "../../testing/under-stores/fake-registry.ts";
import { parseChallenge } from "./challenge.ts";
import { credentialsInConfig } from "./credentials.ts";
import { fieldsOf, textOf } from "./json.ts";
import { parseManifest } from "./manifest.ts";
import { formatReference, parseReference, repositoryUrl } from "./reference.ts";
import { tagOfVersion, versionOfTag } from "./tag-pattern.ts";
import { nextUrl } from "./transport.ts";

const seed = testSeed();
const digest = digestOf("");
const title = "org.opencontainers.image.title";

function layer(type: string, annotations: Readonly<Record<string, string>> = {}): Record<string, unknown> {
  return { mediaType: `application/vnd.${type}`, digest, size: 0, annotations };
}

function pathsOf(layers: readonly unknown[], fields: Readonly<Record<string, unknown>> = {}): string[] {
  const manifest = parseManifest(JSON.stringify({ schemaVersion: 2, layers, ...fields }));
  return manifest.kind === "files" ? manifest.files.map(({ path }) => path) : assert.fail("it is an index");
}

function randomText(random: Random, parts: readonly string[]): string {
  return Array.from({ length: random.between(1, 6) }, () => random.pick(parts)).join("");
}

/** Undefined if the input is refused with a message. */
function unlessRefused<T>(parse: () => T): T | undefined {
  try {
    return parse();
  } catch (error) {
    if (isHeadpondError(error, "invalid", "unsupported")) return undefined;
    throw error;
  }
}

test("references have one canonical form", () => {
  for (const [written, canonical] of Object.entries({
    "OCI://Registry.Example/a/b/": "oci://registry.example/a/b:latest",
    "oci://[::1]:5000/a__b/c--d:Q4_K.M": "oci://[::1]:5000/a__b/c--d:Q4_K.M",
    "oci://index.docker.io/chat:1": "oci://docker.io/library/chat:1",
    [`oci://host/a:v1@${digest}`]: `oci://host/a@${digest}`,
  })) {
    assert.equal(formatReference(parseReference(written)), canonical);
  }
  assert.equal(repositoryUrl(parseReference("oci://docker.io/ai/m"), "https").host, "registry-1.docker.io");
  for (const rest of ["", "host", "host/", "host/Chat", "host/a:", "host/a@v1", "host:99999/a", "u:p@host/a"])
    assert.throws(() => parseReference(`oci://${rest}`), { code: "invalid" }, rest);
});

test(`an accepted reference survives formatting, and needs no escaping in a URL (seed ${seed})`, () => {
  const random = new Random(seed);
  const parts = ["a", "b1", "a", "/", ":", ".", "..", "_", "-", "?", "#", "%2e", "\\", " ", "@", `@${digest}`];
  const references = Array.from({ length: 2000 }, () => `oci://host/${randomText(random, parts)}`).flatMap(
    (uri) => unlessRefused(() => parseReference(uri)) ?? [],
  );
  assert.ok(references.length > 0);
  for (const reference of references) {
    assert.deepEqual(parseReference(formatReference(reference)), reference);
    const url = new URL(`manifests/${reference.version}`, repositoryUrl(reference, "https"));
    assert.equal(url.pathname, `/v2/${reference.repository}/manifests/${reference.version}`);
  }
});

test("each packaging gives its files their names", () => {
  for (const family of ["cncf", "cnai"]) {
    const annotations = { [`org.${family}.model.filepath`]: "vae/model.safetensors", [title]: "model.safetensors" };
    assert.deepEqual(pathsOf([layer(`${family}.model.weight.v1.raw`, annotations)]), ["vae/model.safetensors"]);
  }
  assert.deepEqual(pathsOf([orasLayer("./a", "1"), orasLayer("a", "1"), orasLayer("b.tar.gz", "1")]), [
    "a",
    "b.tar.gz",
  ]);
  const ollama = ["model", "projector", "license", "license", "params"].map((kind) => layer(`ollama.image.${kind}`));
  assert.deepEqual(pathsOf(ollama), ["model.gguf", "mmproj.gguf", "LICENSE-1", "LICENSE-2", "params"]);
  const shard = layer("docker.ai.gguf.v3");
  assert.deepEqual(pathsOf([shard, shard]), ["model-00001-of-00002.gguf", "model-00002-of-00002.gguf"]);
  assert.deepEqual(pathsOf([layer("docker.ai.gguf.v3", { "org.cncf.model.filepath": "m-Q8_0.gguf" })]), [
    "m-Q8_0.gguf",
  ]);
  assert.deepEqual(pathsOf([layer("oci.empty.v1+json")]), []);
});

test("an unusable layer refuses the manifest, with its name and a remedy", () => {
  const named = { "org.cncf.model.filepath": "w.bin" };
  const cases: readonly (readonly [unknown, RegExp])[] = [
    [layer("cncf.model.weight.v1.tar+xz", named), /"w.bin" .* neither gzip nor zstd/],
    [layer("oci.image.layer.v1.tar+encrypted", named), /is encrypted/],
    [layer("acme.weights"), /has no file name/],
    [{ ...orasLayer("b", ""), digest: "sha256:../x" }, /layer 2 .* no SHA-256/],
    [{ ...orasLayer("b", ""), size: -1 }, /layer 2 .* size/],
    [orasLayer("../b", ""), /no valid path inside/],
    [orasLayer("/b", ""), /no valid path inside/],
    [orasLayer(`${"d/".repeat(16)}b`, ""), /16 levels/],
    [orasLayer("a", "other"), /two different layers are named "a"/],
    [orasLayer("a/b", ""), /"a" is both a file and a directory/],
  ];
  for (const [second, message] of cases)
    assert.throws(() => pathsOf([orasLayer("a", ""), second]), { code: "unsupported", message });
  for (const text of ["<html>", "null", '{"schemaVersion":1,"fsLayers":[]}'])
    assert.throws(() => parseManifest(text), /not an OCI or Docker manifest/);
});

test("an index without platforms must have one manifest besides its attestations", () => {
  const parse = (other: unknown) => parseManifest(JSON.stringify({ schemaVersion: 2, manifests: [other, { digest }] }));
  const annotations = { "vnd.docker.reference.type": "attestation-manifest" };
  assert.deepEqual(parse({ digest: digestOf("1"), annotations }), { kind: "index", digest });
  assert.throws(() => parse({ digest: digestOf("1") }), /2 manifests: mount one by its digest, such as @sha256:/);
});

test(`an accepted manifest has a path for each layer, inside the model's directory (seed ${seed})`, () => {
  const random = new Random(seed);
  const parts = ["a", "b", "a", "é", "/", "/", ".", "..", "\0", "\ud800"];
  const junk: readonly unknown[] = [null, -1, 1.5, "", [], {}, { [title]: 1 }];
  let accepted = 0;
  for (let round = 0; round < 2000; round++) {
    const layers = Array.from({ length: random.between(1, 3) }, (_, i) => {
      const sound = orasLayer(randomText(random, parts), String(i));
      return random.chance(0.1) ? { ...sound, [random.pick(Object.keys(sound))]: random.pick(junk) } : sound;
    });
    const paths = unlessRefused(() => pathsOf(layers));
    if (paths === undefined) continue;
    accepted++;
    // Without a name, a layer of this type is an archive.
    assert.equal(new Set(paths).size, layers.filter((each) => textOf(fieldsOf(each["annotations"])[title])).length);
    for (const path of paths) {
      assert.equal(posix.resolve("/model", path), `/model/${path}`);
      assert.ok(!path.includes("\0") && !paths.some((other) => other.startsWith(`${path}/`)), path);
    }
  }
  assert.ok(accepted > 0);
});

test(`a challenge is read in any order and with any quoted text (seed ${seed})`, () => {
  const random = new Random(seed);
  const text = (): string => randomText(random, ["a", ",", " ", "=", '"', "\\", "Basic ", "realm=", "pull,push"]);
  for (let round = 0; round < 500; round++) {
    const values = { realm: text(), service: text(), scope: text() };
    const parameters = Object.entries(values).map(([name, value]) => `${name}=${JSON.stringify(value)}`);
    const bearer = `${random.pick(["Bearer", "bearer"])} ${random.shuffle(parameters).join(random.pick([",", " , "]))}`;
    const header = random.shuffle([bearer, 'Basic realm="other"', "Negotiate"]).join(", ");
    assert.deepEqual(parseChallenge(header), { scheme: "bearer", ...values }, header);
  }
  assert.deepEqual(parseChallenge("BASIC realm=registry"), { scheme: "basic" });
  assert.equal(parseChallenge("Negotiate"), undefined);
});

test(`the most specific entry of a Docker configuration wins, and no other registry's is used (seed ${seed})`, () => {
  const random = new Random(seed);
  const userFor = (uri: string, keys: readonly string[]): string | undefined => {
    const auths = Object.fromEntries(keys.map((key) => [key, { username: key, password: "p" }]));
    const found = credentialsInConfig(JSON.stringify({ auths }), parseReference(uri));
    return found.kind === "password" ? atob(found.basic).slice(0, -":p".length) : undefined;
  };
  const matching = ["eu.example/team/chat", "*.example/team", "https://EU.example:443/v2/", "*.example"];
  const others = ["eu.example:5000", "eu.example/tea", "eu.example.test", "example", "*", "eu.example/team/chat/x", ""];
  for (let round = 0; round < 200; round++) {
    const chosen = matching.filter(() => random.chance(0.4));
    assert.equal(userFor("oci://eu.example/team/chat", random.shuffle([...chosen, ...others])), chosen[0]);
  }
  assert.equal(userFor("oci://docker.io/ai/m", ["https://index.docker.io/v1/"]), "https://index.docker.io/v1/");
  const legacy = JSON.stringify({ host: { auth: btoa("u:p\n") } });
  assert.deepEqual(credentialsInConfig(legacy, parseReference("oci://host/a")), {
    kind: "password",
    basic: btoa("u:p"),
  });
});

test("neither a redirect nor a token service leads from HTTPS to another protocol", () => {
  const from = new URL("https://registry.example/v2/a/");
  assert.equal(nextUrl(from, "/b?signature=a%2Fb").href, "https://registry.example/b?signature=a%2Fb");
  for (const location of ["http://registry.example/token", "ftp://registry.example/", "https://"])
    assert.throws(() => nextUrl(from, location), { code: "under-store", retryable: false });
});

test("a wildcard in a Docker configuration matches part of one label, as in the kubelet", () => {
  const matches = (key: string, host: string): boolean =>
    credentialsInConfig(JSON.stringify({ [key]: { auth: btoa("u:p") } }), parseReference(`oci://${host}/a`)).kind !==
    "none";
  for (const key of ["*-docker.example", "eu*.example", "e*-*r.*"]) assert.ok(matches(key, "eu-docker.example"), key);
  for (const host of ["a.eu-docker.example", "eu-dockers.example", "eu-docker.example:5000"])
    assert.ok(!matches("*-docker.example", host), host);
  for (const key of ["host.*", "host:*", "hos*ost:5000"]) assert.ok(!matches(key, "host:5000"), key);
});

test("a titled tar layer is an archive only in a real container image", () => {
  const parse = (type: string, size: number) =>
    pathsOf([orasLayer("a", "1")], { config: { mediaType: `application/vnd.${type}.v1+json`, size } });
  for (const type of ["oci.image.config", "docker.container.image"]) {
    assert.deepEqual(parse(type, 500), []);
    for (const config of ["", "{}", "{}\n"]) assert.deepEqual(parse(type, config.length), ["a"]);
  }
});

test("a layer of size 0 must have the digest of an empty file", () => {
  assert.throws(() => pathsOf([{ ...orasLayer("a", "weights"), size: 0 }]), /layer 1 .* size 0/);
});

test("an Ollama model with a layer for each tensor is refused with a remedy that works", () => {
  assert.throws(() => pathsOf([layer("ollama.image.json"), layer("ollama.image.tensor")]), /a single tensor.*GGUF/);
});

test("each packaging's archives are recognized, with their compression", () => {
  for (const [given, compression] of [
    [layer("docker.image.rootfs.diff.tar.gzip"), "gzip"],
    [layer("cncf.model.weight.v1.tar+zstd"), "zstd"],
    [layer("cnai.model.weight.v1.tar", { "org.cnai.model.filepath": "a" }), "none"],
    [layer("docker.ai.vllm.config.tar"), "none"],
    [layer("acme.files", { [title]: "d", "io.deis.oras.content.unpack": "true" }), "gzip"],
  ] as const) {
    const manifest = parseManifest(JSON.stringify({ schemaVersion: 2, layers: [{ ...given, size: 1 }] }));
    assert.partialDeepStrictEqual(manifest, { archives: [{ blob: { compression } }] });
  }
});

test("the first image of the wanted platform is chosen", () => {
  const manifests = ["arm64", "amd64", "amd64"].map((architecture, i) => ({
    digest: digestOf(String(i)),
    platform: { os: "linux", architecture },
  }));
  const choose = (platform?: string) => parseManifest(JSON.stringify({ schemaVersion: 2, manifests }), platform);
  assert.deepEqual(choose(), { kind: "index", digest: digestOf("1") });
  for (const platform of ["linux/arm64", "linux/arm64/v8"])
    assert.deepEqual(choose(platform), { kind: "index", digest: digestOf("0") });
  assert.throws(() => choose("linux/arm"), /no image for linux\/arm: set option platform to "linux\/arm64/);
});

test("a pattern gives a tag the name of a version, which leads back to it", () => {
  for (const [pattern, tag, version] of [
    ["*", "1.2.0", "1.2.0"],
    ["v*", "v2", "v2"],
    ["*-fp8", "v2-fp8", "v2"],
    ["*", "v2-fp8", undefined],
    ["v2.*", "v3.1", undefined],
  ] as const) {
    assert.equal(versionOfTag(pattern, tag), version);
    if (version !== undefined) assert.equal(tagOfVersion(pattern, version), tag);
  }
  assert.equal(tagOfVersion("v*", "2"), undefined);
});
