"""Makes the system calls of stage.ts in the directory of its argument: one JSON line in, and one out."""

import errno
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor


def at(path):
    return os.path.join(sys.argv[1], path)


def read(descriptor):
    content = b""
    while piece := os.pread(descriptor, 1 << 20, len(content)):
        content += piece
    return content.decode("latin-1")


def write(descriptor, text):
    rest = text.encode()
    while rest:
        rest = rest[os.write(descriptor, rest) :]


calls = {
    "open": lambda path, flags: os.open(at(path), flags, 0o644),
    "read": read,
    "write": write,
    "fsync": os.fsync,
    "close": os.close,
    "rename": lambda old, new: os.rename(at(old), at(new)),
    "unlink": lambda path: os.unlink(at(path)),
    "mkdir": lambda path: os.mkdir(at(path)),
    "list": lambda path: sorted(os.listdir(at(path))),
}


def answer(name, *arguments):
    try:
        result = {"value": calls[name](*arguments)}
    except OSError as error:
        result = {"errno": errno.errorcode[error.errno]}
    print(json.dumps(result), flush=True)


threads = [ThreadPoolExecutor(1) for _ in range(5)]
for count, line in enumerate(sys.stdin):
    threads[count % len(threads)].submit(answer, *json.loads(line)).result()
