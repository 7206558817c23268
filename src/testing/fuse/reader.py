"""Reads files as engines do. Takes one command per line as JSON, `[name, arguments...]`, and prints one JSON line each.

An error of the operating system is printed as its name, such as "EIO". Files stay open under their paths.
"""

import errno
import hashlib
import json
import mmap
import os
import random
import resource
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

PIECE_BYTES = 256 * 1024
MADV_PAGEOUT = 21
files = {}
maps = {}


def digest(data):
    return hashlib.sha256(data).hexdigest()


def hold(path):
    files[path] = os.open(path, os.O_RDONLY)
    return os.fstat(files[path]).st_size


def hold_many(path, count):
    resource.setrlimit(resource.RLIMIT_NOFILE, (count + 100, count + 100))
    return len([os.open(path, os.O_RDONLY) for _ in range(count)])


def read_held(path):
    return digest(os.pread(files[path], os.fstat(files[path]).st_size + 1, 0))


def read(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def head(path, length):
    with open(path, "rb") as file:
        return digest(file.read(length))


def map_file(path, is_shared=False, advice="MADV_NORMAL"):
    """As safetensors does: the mapping outlives the descriptor."""
    with open(path, "rb") as file:
        flags = mmap.MAP_SHARED if is_shared else mmap.MAP_PRIVATE
        maps[path] = mmap.mmap(file.fileno(), 0, flags=flags, prot=mmap.PROT_READ)
    maps[path].madvise(getattr(mmap, advice))
    return len(maps[path])


def read_map(path, length=None):
    with maps.pop(path) as mapped:
        return digest(mapped if length is None else mapped[:length])


def touch(path, position):
    return maps[path][position]


def read_map_backwards(path):
    with maps.pop(path) as mapped:
        pages = [mapped[at : at + mmap.PAGESIZE] for at in reversed(range(0, len(mapped), mmap.PAGESIZE))]
    return digest(b"".join(reversed(pages)))


def read_map_reclaimed(path, cached_path):
    """After each piece, the kernel reclaims the mapping's pages and those of the worker's copy, as it does when memory
    is short."""
    mapped, whole = maps[path], hashlib.sha256()
    for at in range(0, len(mapped), 4 * PIECE_BYTES):
        whole.update(mapped[at : at + 4 * PIECE_BYTES])
        mapped.madvise(MADV_PAGEOUT)
        drop_pages(cached_path)
    return whole.hexdigest()


def major_faults():
    return resource.getrusage(resource.RUSAGE_SELF).ru_majflt


def read_until(stop_path, paths, progress_path):
    """Reads the files in turn, in every way. Returns the distinct digests of each, and appends a byte per round."""
    found = {path: set() for path in paths}
    ways = [read, lambda path: map_file(path) and read_map(path), lambda path: read_direct(path, 16 * PIECE_BYTES)]
    while not os.path.exists(stop_path):
        for path in random.sample(paths, len(paths)):
            drop_pages(path)
            found[path].add(random.choice(ways)(path))
            time.sleep(0.02)
        with open(progress_path, "a") as progress:
            progress.write(".")
    return [sorted(found[path]) for path in paths]


def inode(path):
    return os.stat(path).st_ino


def drop_pages(path):
    file = os.open(path, os.O_RDONLY)
    os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
    os.close(file)


def read_direct(path, piece_bytes):
    file = os.open(path, os.O_RDONLY | os.O_DIRECT)

    def piece(position):
        buffer = mmap.mmap(-1, piece_bytes)
        return buffer[: os.preadv(file, [buffer], position)]

    with ThreadPoolExecutor(4) as pool:
        data = b"".join(pool.map(piece, range(0, os.fstat(file).st_size, piece_bytes)))
    os.close(file)
    return digest(data)


def read_in_ranks(paths, ranks, is_random):
    """Processes share the descriptors, and each copies its slices of every file. Returns the files' digests."""
    opened = [os.open(path, os.O_RDONLY) for path in paths]
    copies = [mmap.mmap(-1, os.fstat(file).st_size) for file in opened]
    children = []
    for rank in range(ranks):
        child = os.fork()
        if child == 0:
            for file, copy in zip(opened, copies):
                source = mmap.mmap(file, 0, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ)
                positions = list(range(rank * PIECE_BYTES, len(copy), ranks * PIECE_BYTES))
                if is_random:
                    random.Random(rank).shuffle(positions)
                for at in positions:
                    data = os.pread(file, PIECE_BYTES, at) if is_random else source[at : at + PIECE_BYTES]
                    copy[at : at + len(data)] = data
            os._exit(0)
        children.append(child)
    if any(os.waitpid(child, 0)[1] != 0 for child in children):
        return "a rank failed"
    for file in opened:
        os.close(file)
    return [digest(copy) for copy in copies]


def signal_often():
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.05, 0.05)


def become(user):
    os.setgroups([])
    os.setgid(user)
    os.setuid(user)


def list_names(path):
    return sorted(os.listdir(path))


def create(path):
    open(path, "w").close()


for line in sys.stdin:
    name, *arguments = json.loads(line)
    try:
        result = globals()[name](*arguments)
    except OSError as error:
        result = errno.errorcode[error.errno]
    print(json.dumps(result), flush=True)
