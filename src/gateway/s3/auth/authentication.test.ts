// The requests and signatures of "Examples: Signature Calculations in AWS Signature Version 4" (Amazon S3 API Reference).
import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeClock } from "../../../io/node-clock.ts";
import { readTarget } from "../object-names.ts";
import { S3Error } from "../s3-error.ts";
import { Authentication, type CheckedRequest, type RequestToCheck } from "./authentication.ts";
import { fixedS3Keys, type S3AnonymousAccess } from "./keys.ts";

const accessKeyId = "AKIAIOSFODNN7EXAMPLE";
const secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const time = "20130524T000000Z";
const empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

class ClockAt extends NodeClock {
  readonly #wallMs: number;

  constructor(date: string) {
    super();
    this.#wallMs = Date.parse(date);
  }

  override wallMs(): number {
    return this.#wallMs;
  }
}

type Sent = { method?: string; target: string; headers?: Record<string, string> };

function check(
  { method = "GET", target, headers = {} }: Sent,
  { now = "2013-05-24T00:00:00Z", anonymous = "none" as S3AnonymousAccess, key = secret } = {},
): Promise<CheckedRequest> {
  const [path = "", query = ""] = target.split("?");
  const keys = fixedS3Keys({ [accessKeyId]: key }, anonymous);
  const all = { host: "examplebucket.s3.amazonaws.com", ...headers };
  const request: RequestToCheck = { method, target, path, query: new URLSearchParams(query), headers: all };
  const named = readTarget(path, all.host, "s3.amazonaws.com");
  return new Authentication({ keys, clock: new ClockAt(now) }).check(request, named);
}

function authorization(signedHeaders: string, signature: string): string {
  const credential = `${accessKeyId}/20130524/us-east-1/s3/aws4_request`;
  return `AWS4-HMAC-SHA256 Credential=${credential},SignedHeaders=${signedHeaders},Signature=${signature}`;
}

const amz = { "x-amz-date": time, "x-amz-content-sha256": empty };
const getObject: Sent = {
  target: "/test.txt",
  headers: {
    ...amz,
    range: "bytes=0-9",
    authorization: authorization(
      "host;range;x-amz-content-sha256;x-amz-date",
      "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
    ),
  },
};
const presigned =
  "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request" +
  "&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host" +
  "&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";

const examples: Readonly<Record<string, Sent>> = {
  "GET object with a range": getObject,
  "PUT object with a dollar in its name": {
    method: "PUT",
    target: "/test$file.text",
    headers: {
      date: "Fri, 24 May 2013 00:00:00 GMT",
      "x-amz-date": time,
      "x-amz-storage-class": "REDUCED_REDUNDANCY",
      "x-amz-content-sha256": "44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072",
      authorization: authorization(
        "date;host;x-amz-content-sha256;x-amz-date;x-amz-storage-class",
        "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd",
      ),
    },
  },
  "GET bucket lifecycle": {
    target: "/?lifecycle",
    headers: {
      ...amz,
      authorization: authorization(
        "host;x-amz-content-sha256;x-amz-date",
        "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543",
      ),
    },
  },
  "list objects": {
    target: "/?max-keys=2&prefix=J",
    headers: {
      ...amz,
      authorization: authorization(
        "host;x-amz-content-sha256;x-amz-date",
        "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7",
      ),
    },
  },
  "presigned GET": { target: presigned },
};

for (const [name, sent] of Object.entries(examples)) {
  test(`AWS's example is accepted: ${name}`, async () => {
    assert.equal((await check(sent)).caller.name, accessKeyId);
  });
}

test("a path signed in its canonical spelling may be sent in another", async () => {
  const put = examples["PUT object with a dollar in its name"] as Sent;
  assert.equal((await check({ ...put, target: "/test%24file%2etext" })).caller.name, accessKeyId);
});

async function refused(sent: Sent, options: Parameters<typeof check>[1] = {}): Promise<string> {
  const error = await check(sent, options).then(
    () => undefined,
    (thrown: unknown) => thrown,
  );
  assert.ok(error instanceof S3Error, "it was accepted");
  assert.doesNotMatch(JSON.stringify([error.message, error.details]), /wJalrXUtnFEMI/);
  return error.code;
}

test("no signed part of a request can be changed", async () => {
  const { headers = {} } = getObject;
  assert.equal(await refused({ ...getObject, target: "/test.txt2" }), "SignatureDoesNotMatch");
  assert.equal(await refused({ ...getObject, method: "DELETE" }), "SignatureDoesNotMatch");
  assert.equal(await refused({ ...getObject, target: "/test.txt?acl" }), "SignatureDoesNotMatch");
  assert.equal(await refused({ ...getObject, headers: { ...headers, range: "bytes=0-99" } }), "SignatureDoesNotMatch");
  assert.equal(
    await refused({ ...getObject, headers: { ...headers, host: "b.s3.amazonaws.com" } }),
    "SignatureDoesNotMatch",
  );
  assert.equal(await refused({ target: presigned.replace("86400", "86401") }), "SignatureDoesNotMatch");
  assert.equal(await refused(getObject, { key: "another" }), "SignatureDoesNotMatch");
});

test("headers that change a request cannot be added unsigned", async () => {
  const headers = { ...getObject.headers, "x-amz-copy-source": "/b/k" };
  assert.equal(await refused({ ...getObject, headers }), "AccessDenied");
  assert.equal(await refused({ target: presigned, headers: { "x-amz-acl": "public-read" } }), "AccessDenied");
  const unsignedHost = authorization("x-amz-content-sha256;x-amz-date", "0".repeat(64));
  assert.equal(await refused({ target: "/", headers: { ...amz, authorization: unsignedHost } }), "AccessDenied");
});

test("signatures expire", async () => {
  assert.equal(await refused(getObject, { now: "2013-05-24T00:16:00Z" }), "RequestTimeTooSkewed");
  assert.equal(await refused(getObject, { now: "2013-05-23T23:44:00Z" }), "RequestTimeTooSkewed");
  assert.equal((await check({ target: presigned }, { now: "2013-05-24T23:59:59Z" })).caller.name, accessKeyId);
  assert.equal(await refused({ target: presigned }, { now: "2013-05-25T00:00:01Z" }), "AccessDenied");
  assert.equal(await refused({ target: presigned }, { now: "2013-05-23T23:44:00Z" }), "AccessDenied");
});

test("anything but a version 4 signature is refused with a specific error", async () => {
  const codes = async (text: string): Promise<string> =>
    refused({ target: "/", headers: { ...amz, authorization: text } });
  assert.equal(await codes("AWS AKIA:abc="), "InvalidRequest");
  assert.equal(await codes("AWS4-ECDSA-P256-SHA256 Credential=a/b"), "InvalidRequest");
  assert.equal(await codes("AWS4-HMAC-SHA256 nonsense"), "AuthorizationHeaderMalformed");
  const signed = authorization("host;x-amz-content-sha256;x-amz-date", "0".repeat(64));
  assert.equal(await codes(signed.replace("/s3/", "/ec2/")), "AuthorizationHeaderMalformed");
  assert.equal(await codes(signed.replace("/20130524/", "/20130523/")), "AuthorizationHeaderMalformed");
  assert.equal(await codes(signed.replace(accessKeyId, "AKIANOBODY")), "InvalidAccessKeyId");
  assert.equal(await refused({ target: presigned.replace("86400", "9999999") }), "AuthorizationQueryParametersError");
  assert.equal(
    await refused({ target: presigned.replace(/&X-Amz-Signature=.*/, "") }),
    "AuthorizationQueryParametersError",
  );
});

test("unsigned requests are accepted only if anonymous access is allowed", async () => {
  assert.equal(await refused({ target: "/test.txt" }), "AccessDenied");
  assert.equal((await check({ target: "/test.txt" }, { anonymous: "read" })).caller.mayWrite, false);
  assert.equal((await check({ target: "/test.txt" }, { anonymous: "write" })).caller.mayWrite, true);
  // A wrong signature is not the same as none.
  assert.equal(await refused(getObject, { anonymous: "write", key: "another" }), "SignatureDoesNotMatch");
});

/** Presigned by boto3 1.45 with its defaults, with the secret `headpond`. They expire at 2023-11-14T23:13:20Z. */
const ofBoto = (query: string, signature: string, path = "/runs/a%20b%2B%C3%A9/~x"): string =>
  `${path}?${query}&AWSAccessKeyId=${accessKeyId}&Signature=${encodeURIComponent(signature)}&Expires=1700003600`;
const beforeExpiry = { now: "2023-11-14T23:00:00Z", key: "headpond" };
const pathStyle = { host: "127.0.0.1" };
const download = ofBoto(
  "response-content-disposition=attachment%3B%20filename%3D%22a%20b%22",
  "kYkSOaeLgClKB3R6ia1XJse1Lj4=",
);
const upload = {
  method: "PUT",
  target: ofBoto("content-type=a%2Fb&x-amz-meta-k=v%201", "89QMZfHTwR7JsqR0j/mSgmaEW1g="),
  headers: { ...pathStyle, "content-type": "a/b" },
};

test("boto3's presigned URLs with Signature Version 2 are accepted", async () => {
  const requests: readonly Sent[] = [
    { target: download },
    { target: download.replace("/runs", ""), headers: { host: "runs.s3.amazonaws.com" } },
    upload,
    { method: "PUT", target: ofBoto("uploadId=u.1&partNumber=2", "pasApyrms1AwDcIu3kZPI6sRlZA=") },
    { method: "POST", target: ofBoto("uploads", "vKOKS+ic8EkLi+NnaTx1nlizTb8=") },
    { target: ofBoto("list-type=2&prefix=p", "BnW8Bz0WaF+LShHGdVQZ49TbKlE=", "/runs") },
  ];
  for (const sent of requests) {
    assert.equal((await check({ headers: pathStyle, ...sent }, beforeExpiry)).accessKeyId, accessKeyId, sent.target);
  }
});

test("a Signature Version 2 URL allows only the request that was signed, until it expires", async () => {
  const refuses = (sent: Sent, code: string, options = beforeExpiry): Promise<void> =>
    assert.rejects(check({ headers: pathStyle, ...sent }, options), { code });
  for (const sent of [
    { target: download, method: "DELETE" },
    { target: download.replace("~x", "~y") },
    { target: download.replace("1700003600", "1700003601") },
    { target: `${download}&tagging` },
    { ...upload, target: `${upload.target}&X-Amz-Copy-Source=other/secret` },
    { ...upload, headers: { ...upload.headers, "x-amz-copy-source": "other/secret" } },
    { ...upload, headers: { ...upload.headers, "content-type": "text/html" } },
  ]) {
    await refuses(sent, "SignatureDoesNotMatch");
  }
  await refuses({ target: download }, "AccessDenied", { ...beforeExpiry, now: "2023-11-14T23:13:21Z" });
  await refuses({ target: download.replace("Expires=", "Other=") }, "AccessDenied");
  await refuses({ target: download.replace(accessKeyId, "AKIAUNKNOWN") }, "InvalidAccessKeyId");
  await refuses({ target: `${download}&x-amz-meta-a=1%0Ax-amz-meta-b:2` }, "InvalidArgument");
});

test("a credential that is cached from a valid request skips no check of the next one", async () => {
  let secretAccessKey = secret;
  const keys = {
    find: () => ({ secretAccessKey, caller: { name: "a", mayWrite: true } }),
    anonymous: () => undefined,
  };
  const authentication = new Authentication({ keys, clock: new ClockAt("2013-05-24T00:00:00Z") });
  const send = (changed: Record<string, string> = {}): Promise<CheckedRequest> => {
    const { target: path } = getObject;
    const headers = { host: "examplebucket.s3.amazonaws.com", ...getObject.headers, ...changed };
    const request = { method: "GET", target: path, path, query: new URLSearchParams(), headers };
    return authentication.check(request, readTarget(path, headers.host, "s3.amazonaws.com"));
  };
  await send();
  await send();
  const signedWith = (signature: string) => ({
    authorization: authorization("host;range;x-amz-content-sha256;x-amz-date", signature),
  });
  for (const [changed, code] of [
    [{ range: "bytes=0-10" }, "SignatureDoesNotMatch"],
    [signedWith("0".repeat(64)), "SignatureDoesNotMatch"],
    [signedWith("g".repeat(64)), "AuthorizationHeaderMalformed"],
    [{ "x-amz-date": "20130524T010000Z" }, "RequestTimeTooSkewed"],
    [{ "x-amz-date": "20130523T235959Z" }, "AuthorizationHeaderMalformed"],
    [{ "x-amz-acl": "private" }, "AccessDenied"],
  ] as const) {
    await assert.rejects(send(changed), { code });
  }
  secretAccessKey = "rotated";
  await assert.rejects(send(), { code: "SignatureDoesNotMatch" });
});
