"""The readers and writers of the FUSE benchmark. Takes `[name, arguments...]` as JSON, and prints the seconds of that function."""

import json
import mmap
import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

PIECE_BYTES = 4 * 1024 * 1024
PAGE_BYTES = 4096
MADV_PAGEOUT = 21
# Half a page off: where source and target have about the same offset in their pages, glibc copies backwards.
piece = memoryview(bytearray(PIECE_BYTES + PAGE_BYTES // 2))[PAGE_BYTES // 2 :]


def sequential(file, size, _count):
    for at in range(0, size, PIECE_BYTES):
        if os.preadv(file, [piece], at) != min(PIECE_BYTES, size - at):
            raise EOFError(at)


def mapped(file, size, _count):
    with mmap.mmap(file, size, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ) as mapping, memoryview(mapping) as view:
        for at in range(0, size, PIECE_BYTES):
            piece[: min(PIECE_BYTES, size - at)] = view[at : at + PIECE_BYTES]


def advised(file, size, step):
    """Touches every page of a mapping with MADV_SEQUENTIAL, from its start or (`step` -1) from its end."""
    with mmap.mmap(file, size, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ) as mapping:
        mapping.madvise(mmap.MADV_SEQUENTIAL)
        mapping[:: step * PAGE_BYTES]


def slowest_fault(path, cached_path, count):
    """Before each fault, the kernel reclaims the mapping's pages and those of the worker's copy."""
    file, cached = os.open(path, os.O_RDONLY), os.open(cached_path, os.O_RDONLY)
    mapping = mmap.mmap(file, 0, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ)
    slowest = 0
    for at in random.Random(1).choices(range(len(mapping)), k=count):
        mapping.madvise(MADV_PAGEOUT)
        for each in (file, cached):
            os.posix_fadvise(each, 0, 0, os.POSIX_FADV_DONTNEED)
        began = time.perf_counter()
        mapping[at]
        slowest = max(slowest, time.perf_counter() - began)
    return slowest


def pages(file, size, count):
    os.posix_fadvise(file, 0, 0, os.POSIX_FADV_RANDOM)
    page = piece[:PAGE_BYTES]
    for index in random.Random(1).choices(range(size // PAGE_BYTES), k=count):
        os.preadv(file, [page], index * PAGE_BYTES)


def jumps(file, size, _count, rank, ranks):
    positions = list(range(0, size, PIECE_BYTES // 4))
    random.Random(1).shuffle(positions)
    for at in positions[rank::ranks]:
        os.preadv(file, [piece[: PIECE_BYTES // 4]], at)


def read(path, way, drops_pages, count=0, ranks=1):
    """With `drops_pages`, the file's own page cache is emptied first, so that a mount's server must answer."""
    file = os.open(path, os.O_RDONLY)
    size = os.fstat(file).st_size
    if drops_pages:
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)

    def work(rank):
        if way == "jumps":
            return jumps(file, size, count, rank, ranks)
        return {"sequential": sequential, "mmap": mapped, "advised": advised, "random": pages}[way](file, size, count)

    began = time.perf_counter()
    children = []
    for rank in range(1, ranks):
        children.append(os.fork())
        if children[-1] == 0:
            work(rank)
            os._exit(0)
    work(0)
    if any(os.waitpid(child, 0)[1] != 0 for child in children):
        raise RuntimeError("a reader failed")
    return time.perf_counter() - began


def load_model(directory, start_time, bytes_per_second):
    """As `from_pretrained` does: maps all shards and reads their headers, then copies tensor by tensor.

    An engine with `bytes_per_second` also spends that time on each tensor, as on its conversion.
    """
    time.sleep(max(0, start_time - time.time()))
    began = time.perf_counter()
    shards = []
    for name in sorted(os.listdir(directory)):
        with open(os.path.join(directory, name), "rb") as file:
            shards.append(mmap.mmap(file.fileno(), 0, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ))
        shards[-1].madvise(mmap.MADV_SEQUENTIAL)
        piece[:PAGE_BYTES] = shards[-1][:PAGE_BYTES]
    for shard in shards:
        view = memoryview(shard)
        for at in range(0, len(view), PIECE_BYTES):
            tensor = view[at : at + PIECE_BYTES]
            piece[: len(tensor)] = tensor
            if bytes_per_second:
                time.sleep(len(tensor) / bytes_per_second)
    return time.perf_counter() - began


def find_stat(directory, expected):
    began = time.perf_counter()
    # To know a size, find must call stat.
    found = len(subprocess.check_output(["find", directory, "-type", "f", "-size", "0", "-printf", "."]))
    if found != expected:
        raise RuntimeError(f"found {found} files instead of {expected}")
    return time.perf_counter() - began


def save_shards(directories, shard_bytes):
    """Each rank sets the size of a temporary file, fills it, and renames it before it closes it."""
    shards = [os.urandom(shard_bytes) for _ in directories]

    def save(rank):
        with open(f"{directories[rank]}/.tmp{rank}", "xb", buffering=0) as file:
            file.truncate(shard_bytes)
            file.write(shards[rank])
            os.rename(file.name, f"{directories[rank]}/shard-{rank}")

    began = time.perf_counter()
    with ThreadPoolExecutor(len(directories)) as pool:
        list(pool.map(save, range(len(directories))))
    return time.perf_counter() - began


name, *arguments = json.loads(sys.argv[1])
print(globals()[name](*arguments))
