"""Keeps a file open and mapped, and keeps calling into its mount, so that calls are under way whenever something fails.

Prints the SHA-256 of the file. For each line of input, it then finishes one more round and prints its errors as JSON.
A failed read of the mapping ends it with SIGBUS.
"""

import hashlib
import json
import mmap
import os
import random
import select
import sys

SLICE_BYTES = 16 * 1024
path = sys.argv[1]
held = os.open(path, os.O_RDONLY)
mapped = mmap.mmap(held, 0, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ)
content = mapped[:]
mapped.madvise(mmap.MADV_RANDOM)
print(hashlib.sha256(content).hexdigest(), flush=True)


def read_once(at):
    mapped.madvise(mmap.MADV_DONTNEED)
    os.posix_fadvise(held, 0, 0, os.POSIX_FADV_DONTNEED)
    expected = content[at : at + SLICE_BYTES]
    assert mapped[at] == expected[0], "wrong bytes in the mapping"
    assert os.pread(held, SLICE_BYTES, at) == expected, "wrong bytes in the open file"
    assert os.path.basename(path) in os.listdir(os.path.dirname(path)), "the file is not listed"
    assert os.stat(path).st_size == len(content), "wrong size"
    with open(path, "rb", buffering=0) as file:
        assert os.pread(file.fileno(), SLICE_BYTES, at) == expected, "wrong bytes after a new open"


errors = set()
positions = random.Random(16)
while True:
    is_asked = bool(select.select([sys.stdin], [], [], 0.1)[0])
    try:
        read_once(positions.randrange(len(content)))
    except (OSError, AssertionError) as error:
        errors.add(str(error))
    if is_asked:
        if not sys.stdin.readline():
            break
        print(json.dumps(sorted(errors)), flush=True)
