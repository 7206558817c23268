"""Makes the system calls of stage.ts in the directory of its argument: one JSON line in, and one out."""

import errno
import json
import os
import sys
import threading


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


for line in sys.stdin:
    thread = threading.Thread(target=answer, args=json.loads(line))
    thread.start()
    thread.join()
