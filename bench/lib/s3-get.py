"""One object through a real S3 client, thrown away as it comes.

    s3-get.py boto3|boto3-parts|s5cmd|streamer BUCKET KEY

`boto3`: one GetObject. `boto3-parts`: in parts over several connections, as its downloads are. `s5cmd`: `s5cmd cat`, its start included. `streamer`: the
Run:ai model streamer, as vLLM and SGLang load with it.

Each line of its input names a server: `ENDPOINT ACCESS-KEY-ID SECRET`. It reads the object from there once, and prints the seconds that it took. One process
reads from all servers, because one process is a few percent faster than the next.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

PIECE_BYTES = 1024 * 1024


class Sink:
    """A file that keeps no more than the count of its bytes. It can seek, as files do: into what cannot, boto3 never ends a download in parts."""

    def __init__(self):
        self.count = 0

    def write(self, piece):
        self.count += len(piece)

    def seek(self, *_):
        pass

    def tell(self):
        return 0


def boto3_client():
    import boto3
    from botocore.config import Config

    # To compare SHA-256 takes it several times as long as to read, and not every server here sends one.
    s3 = boto3.Session().client("s3", config=Config(response_checksum_validation="when_required"))
    size = s3.head_object(Bucket=bucket, Key=key)["ContentLength"]
    return s3, size


def stream(s3, size):
    sink = Sink()
    for piece in s3.get_object(Bucket=bucket, Key=key)["Body"].iter_chunks(PIECE_BYTES):
        sink.write(piece)
    assert sink.count == size, sink.count


def parts(s3, size):
    sink = Sink()
    s3.download_fileobj(bucket, key, sink)
    assert sink.count == size, sink.count


def s5cmd_program():
    import s5cmd

    # The package's own command is a Python program around it.
    return (Path(s5cmd.__file__).parent / "bin/s5cmd",)


def cat(program):
    subprocess.run([program, "cat", f"s3://{bucket}/{key}"], stdout=subprocess.DEVNULL, check=True)


def streamer_class():
    from runai_model_streamer import SafetensorsStreamer

    return (SafetensorsStreamer,)


def load(streamer_of):
    with streamer_of() as streamer:
        streamer.stream_files([f"s3://{bucket}/{key}"])
        assert sum(tensor.numpy().nbytes for _, tensor in streamer.get_tensors()) > 0


ways = {
    "boto3": (boto3_client, stream),
    "boto3-parts": (boto3_client, parts),
    "s5cmd": (s5cmd_program, cat),
    "streamer": (streamer_class, load),
}

way, bucket, key = sys.argv[1:]
prepare, get = ways[way]
prepared = {}
for line in sys.stdin:
    endpoint, key_id, secret = line.split()
    # boto3 looks there when a client is made, the others at each read.
    os.environ.update(AWS_ENDPOINT_URL=endpoint, S3_ENDPOINT_URL=endpoint, AWS_ACCESS_KEY_ID=key_id, AWS_SECRET_ACCESS_KEY=secret)
    if endpoint not in prepared:
        prepared[endpoint] = prepare()
    began = time.perf_counter()
    get(*prepared[endpoint])
    print(time.perf_counter() - began, flush=True)
