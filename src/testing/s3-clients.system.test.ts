/** The real clients against a real cluster: one master and two workers, over a directory. */

import assert from "node:assert/strict";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, type TestContext, test } from "node:test";
import {
  CompleteMultipartUploadCommand,
  CreateMultipartUploadCommand,
  ListMultipartUploadsCommand,
  S3Client,
  UploadPartCommand,
} from "@aws-sdk/client-s3";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import type { PythonClient, RunResult } from "./processes/hf-clients.ts";
import { freePortBlock, type StartedRole, startRole } from "./processes/role-process.ts";
import { findS3Clients, findS3TorchConnector, runS3Client, type S3Clients } from "./processes/s3-clients.ts";
import { installForRelease } from "./release-check.ts";
import { testSeed } from "./seed.ts";

const seed = testSeed();
console.log(`seed ${seed}`);
const random = new Random(seed);
const weights = random.bytes(21 * MiB + 7);

let clients: S3Clients & { readonly torch: PythonClient };
let directory: string;
let up: StartedRole;
let endpoint: string;
let otherEndpoint: string;

before(
  async () => {
    clients = { ...(await findS3Clients()), torch: await installForRelease(findS3TorchConnector) };
    directory = await mkdtemp(join(tmpdir(), "headpond-s3-"));
    await mkdir(join(directory, "store/acme/tiny"), { recursive: true });
    await writeFile(join(directory, "store/acme/tiny/model.safetensors"), weights);
    await writeFile(join(directory, "store/acme/tiny/config.json"), '{"a":1}');
    const base = await freePortBlock(40);
    up = await startRole("up", [
      ...["up", "--dir", join(directory, "data"), "--port-base", String(base), "--workers", "2"],
      ...["--mount", `/models=file://${join(directory, "store")}`],
    ]);
    endpoint = up.ready.endpoints["s3"] ?? "";
    // Ports of the second worker are ten above those of the first.
    otherEndpoint = endpoint.replace(/[0-9]+$/, (port) => String(Number(port) + 10));
  },
  // The first time they are installed, with PyTorch among them.
  { timeout: 570_000 },
);
after(async () => {
  await up?.process.stop();
  await rm(directory, { recursive: true, force: true });
});

/** Runs a program of an environment; undefined: it is not there, and the test is skipped. */
async function client(
  context: TestContext,
  environment: keyof typeof clients,
  program: string,
  ...args: readonly string[]
): Promise<RunResult | undefined> {
  const found = clients[environment];
  if ("missing" in found) {
    context.skip(found.missing);
    return undefined;
  }
  const result = await runS3Client(join(found.bin, program), args, endpoint);
  assert.equal(result.exitCode, 0, `${program} ${args.join(" ").slice(0, 200)}: ${result.stderr.slice(-2000)}`);
  return result;
}

test("boto3 reads, writes in parts, lists, signs addresses and deletes", async (context) => {
  const script = `
import boto3, hashlib, io, os, sys, urllib.request
from botocore.config import Config
from botocore.exceptions import ClientError
s3 = boto3.client("s3", config=Config(signature_version="s3v4"))
source, target = sys.argv[1], sys.argv[2]
weights = open(source, "rb").read()
s3.download_file("models", "acme/tiny/model.safetensors", target)
assert open(target, "rb").read() == weights
assert s3.get_object(Bucket="models", Key="acme/tiny/model.safetensors")["Body"].read() == weights
s3.upload_file(source, "models", "from boto/weights.bin", ExtraArgs={"Metadata": {"step": "7"}})
head = s3.head_object(Bucket="models", Key="from boto/weights.bin")
assert head["ContentLength"] == len(weights) and head["Metadata"] == {"step": "7"}, head
s3.put_object(Bucket="models", Key="from boto/small", Body=b"x", IfNoneMatch="*")
try:
    s3.put_object(Bucket="models", Key="from boto/small", Body=b"y", IfNoneMatch="*")
    raise AssertionError("it was overwritten")
except ClientError as error:
    assert error.response["Error"]["Code"] == "PreconditionFailed", error
pages = s3.get_paginator("list_objects_v2").paginate(Bucket="models", Prefix="from", PaginationConfig={"PageSize": 1})
assert [o["Key"] for page in pages for o in page.get("Contents", [])] == ["from boto/small", "from boto/weights.bin"]
url = s3.generate_presigned_url("get_object", Params={"Bucket": "models", "Key": "from boto/weights.bin"})
assert urllib.request.urlopen(url).read() == weights
s3.delete_objects(Bucket="models", Delete={"Objects": [{"Key": "from boto/small"}, {"Key": "from boto/weights.bin"}]})
assert s3.list_objects_v2(Bucket="models", Prefix="from")["KeyCount"] == 0
`;
  const source = join(directory, "store/acme/tiny/model.safetensors");
  await client(context, "tools", "python", "-c", script, source, join(directory, "boto"));
});

test("aws s3 copies, synchronises and removes", async (context) => {
  const local = join(directory, "aws");
  const quiet = ["--only-show-errors"];
  if (!(await client(context, "tools", "aws", "s3", "sync", ...quiet, "s3://models/acme", local))) return;
  assert.deepEqual(await readFile(join(local, "tiny/model.safetensors")), Buffer.from(weights));
  await client(context, "tools", "aws", "s3", "cp", ...quiet, "--recursive", local, "s3://models/from-aws/");
  const again = await client(context, "tools", "aws", "s3", "sync", local, "s3://models/from-aws/");
  assert.equal(again?.stdout, "", "nothing is left to do");
  const listed = await client(context, "tools", "aws", "s3", "ls", "--recursive", "s3://models/from-aws/");
  assert.match(listed?.stdout ?? "", /from-aws\/tiny\/config\.json\n.*from-aws\/tiny\/model\.safetensors\n$/);
  await client(
    context,
    "tools",
    "aws",
    "s3",
    "mv",
    ...quiet,
    "s3://models/from-aws/tiny/config.json",
    "s3://models/moved.json",
  );
  assert.equal(await readFile(join(directory, "store/moved.json"), "utf8"), '{"a":1}');
  await client(context, "tools", "aws", "s3", "rm", ...quiet, "--recursive", "s3://models/from-aws/");
});

test("s5cmd copies both ways", async (context) => {
  const local = join(directory, "s5");
  if (!(await client(context, "tools", "s5cmd", "cp", "s3://models/acme/*", `${local}/`))) return;
  assert.deepEqual(await readFile(join(local, "tiny/model.safetensors")), Buffer.from(weights));
  await client(context, "tools", "s5cmd", "cp", `${local}/`, "s3://models/from-s5/");
  assert.deepEqual(await readFile(join(directory, "store/from-s5/tiny/model.safetensors")), Buffer.from(weights));
  const listed = await client(context, "tools", "s5cmd", "ls", "s3://models/from-s5/*");
  assert.match(listed?.stdout ?? "", /tiny\/config\.json/);
  await client(context, "tools", "s5cmd", "rm", "s3://models/from-s5/*");
});

test("rclone copies both ways, keeps times, and finds nothing to do the second time", async (context) => {
  const local = join(directory, "rclone");
  if (!(await client(context, "tools", "rclone", "copy", "pond:models/acme", local))) return;
  await client(context, "tools", "rclone", "copy", local, "pond:models/from-rclone");
  await client(context, "tools", "rclone", "check", "--download", local, "pond:models/from-rclone");
  const again = await client(context, "tools", "rclone", "copy", "-v", local, "pond:models/from-rclone");
  assert.match(again?.stderr ?? "", /nothing to transfer/);
  await client(context, "tools", "rclone", "purge", "pond:models/from-rclone");
});

test("s3fs opens, seeks, writes, copies, moves and removes", async (context) => {
  const script = `
import fsspec, sys
fs = fsspec.filesystem("s3")
weights = open(sys.argv[1], "rb").read()
with fs.open("models/acme/tiny/model.safetensors", "rb") as file:
    file.seek(1000000)
    assert file.read(1000) == weights[1000000:1001000]
assert fs.cat("models/acme/tiny/config.json") == b'{"a":1}'
fs.put(sys.argv[1], "models/from-s3fs/weights.bin")
assert fs.info("models/from-s3fs/weights.bin")["size"] == len(weights)
with fs.open("models/from-s3fs/parts.bin", "wb", block_size=5 * 2**20) as file:
    file.write(weights)
assert fs.cat("models/from-s3fs/parts.bin") == weights
fs.mv("models/from-s3fs/parts.bin", "models/from-s3fs/.metadata")
assert sorted(fs.find("models/from-s3fs")) == ["models/from-s3fs/.metadata", "models/from-s3fs/weights.bin"]
assert fs.exists("models/from-s3fs") and not fs.exists("models/none")
fs.rm("models/from-s3fs", recursive=True)
fs.invalidate_cache()
assert not fs.exists("models/from-s3fs")
`;
  await client(context, "s3fs", "python", "-c", script, join(directory, "store/acme/tiny/model.safetensors"));
});

test("the client inside s3torchconnector writes a checkpoint, reads it whole and in part, lists, copies and removes", async (context) => {
  const script = `
import os, sys
from s3torchconnectorclient._mountpoint_s3_client import MountpointS3Client, S3Exception
s3 = MountpointS3Client("us-east-1", endpoint=os.environ["AWS_ENDPOINT_URL"], force_path_style=True)
weights = open(sys.argv[1], "rb").read()
writer = s3.put_object("models", "from-torch/model.pt")
for at in range(0, len(weights), 2**20):
    writer.write(weights[at:at + 2**20])
writer.close()
assert s3.head_object("models", "from-torch/model.pt").size == len(weights)
assert b"".join(s3.get_object("models", "from-torch/model.pt")) == weights
assert b"".join(s3.get_object("models", "from-torch/model.pt", 1000000, 9000001)) == weights[1000000:9000001]
s3.copy_object("models", "from-torch/model.pt", "models", "from-torch/latest.pt")
s3.delete_object("models", "from-torch/model.pt")
listed = [o.key for page in s3.list_objects("models", "from-torch/") for o in page.object_info]
assert listed == ["from-torch/latest.pt"], listed
s3.delete_object("models", "from-torch/latest.pt")
try:
    s3.head_object("models", "from-torch/latest.pt")
    raise AssertionError("it is still there")
except S3Exception:
    pass
`;
  await client(context, "tools", "python", "-c", script, join(directory, "store/acme/tiny/model.safetensors"));
});

test("s3torchconnector saves checkpoints, whole and distributed, and feeds data loaders", async (context) => {
  const script = `
import hashlib, os, sys, torch
import torch.distributed.checkpoint as distributed
from s3torchconnector import S3Checkpoint, S3ClientConfig, S3IterableDataset, S3MapDataset
from s3torchconnector.dcp import S3StorageReader, S3StorageWriter
config = S3ClientConfig(force_path_style=True)
store = dict(region="us-east-1", endpoint=os.environ["AWS_ENDPOINT_URL"], s3client_config=config)
state = {"weights": torch.arange(3_000_000, dtype=torch.float32), "step": torch.tensor(7)}
checkpoint = S3Checkpoint(**store)
with checkpoint.writer("s3://models/from-torch/step-7.pt") as writer:
    torch.save(state, writer)
with checkpoint.reader("s3://models/from-torch/step-7.pt") as reader:
    assert torch.equal(torch.load(reader)["weights"], state["weights"])
place = dict(region="us-east-1", path="s3://models/from-torch/distributed/", s3client_config=config)
distributed.save(state, storage_writer=S3StorageWriter(**place))
back = {"weights": torch.zeros(3_000_000), "step": torch.tensor(0)}
distributed.load(back, storage_reader=S3StorageReader(**place))
assert torch.equal(back["weights"], state["weights"]) and back["step"] == 7
expected = {"acme/tiny/config.json": b'{"a":1}', "acme/tiny/model.safetensors": open(sys.argv[1], "rb").read()}
files = S3MapDataset.from_prefix("s3://models/acme/tiny/", **store)
assert {file.key: file.read() for file in files} == expected
digest = lambda file: (file.key, hashlib.sha256(file.read()).hexdigest())
stream = S3IterableDataset.from_prefix("s3://models/acme/tiny/", transform=digest, enable_sharding=True, **store)
loaded = dict(torch.utils.data.DataLoader(stream, batch_size=None, num_workers=2, multiprocessing_context="fork"))
assert loaded == {key: hashlib.sha256(value).hexdigest() for key, value in expected.items()}, loaded
`;
  // With -E it has the real PyTorch, not the stand-in that is used elsewhere.
  await client(context, "torch", "python", "-E", "-c", script, join(directory, "store/acme/tiny/model.safetensors"));
});

test("the Run:ai streamer, which vLLM and SGLang load with, finds the weights and streams them", async (context) => {
  const script = `
import json, os, struct, sys
data = os.urandom(9 * 2**20)
header = json.dumps({"t": {"dtype": "U8", "shape": [len(data)], "data_offsets": [0, len(data)]}}).encode()
os.makedirs(sys.argv[1], exist_ok=True)
open(sys.argv[1] + "/model.safetensors", "wb").write(struct.pack("<Q", len(header)) + header + data)
from runai_model_streamer import SafetensorsStreamer, list_safetensors
files = list_safetensors("s3://models/streamed/")
assert files == ["s3://models/streamed/model.safetensors"], files
with SafetensorsStreamer() as streamer:
    streamer.stream_files(files)
    for name, tensor in streamer.get_tensors():
        assert name == "t" and tensor.numpy().tobytes() == data
`;
  await client(context, "streamer", "python", "-c", script, join(directory, "store/streamed"));
});

test("parts of one upload may be sent to any worker", async () => {
  const credentials = { accessKeyId: "headpond", secretAccessKey: "headpond" };
  const region = "us-east-1";
  const [one, other] = [endpoint, otherEndpoint].map(
    (at) => new S3Client({ endpoint: at, region, credentials, forcePathStyle: true }),
  ) as [S3Client, S3Client];
  try {
    const named = { Bucket: "models", Key: "by two.bin" };
    const { UploadId } = await one.send(new CreateMultipartUploadCommand(named));
    const upload = { ...named, UploadId };
    const Parts = [];
    for (const [index, each] of [other, one, other].entries()) {
      const part = { PartNumber: index + 1, Body: weights.subarray(index * 7 * MiB, (index + 1) * 7 * MiB) };
      const { ETag } = await each.send(new UploadPartCommand({ ...upload, ...part }));
      Parts.push({ PartNumber: part.PartNumber, ETag });
    }
    const { Uploads } = await other.send(new ListMultipartUploadsCommand({ Bucket: "models" }));
    assert.deepEqual(
      Uploads?.map((each) => [each.Key, each.UploadId]),
      [["by two.bin", UploadId]],
    );
    await other.send(new CompleteMultipartUploadCommand({ ...upload, MultipartUpload: { Parts } }));
    assert.deepEqual(await readFile(join(directory, "store/by two.bin")), Buffer.from(weights.subarray(0, 21 * MiB)));
  } finally {
    one.destroy();
    other.destroy();
  }
});
