"""Programs that write to a mount, for its tests. `writer.py NAME ARGS...` runs one, and exits with 0 if its claims hold."""

import ctypes
import errno
import fcntl
import mmap
import os
import shutil
import signal
import stat
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

MiB = 1 << 20


def put(path, data, mode="wb"):
    with open(path, mode) as file:
        file.write(data)


def get(path):
    with open(path, "rb") as file:
        return file.read()


def fails(code, call, *args):
    try:
        call(*args)
    except OSError as error:
        assert error.errno == code, f"{call.__name__}{args[:1]}: {error!r} instead of {errno.errorcode[code]}"
    else:
        raise AssertionError(f"{call.__name__}{args[:1]} did not fail with {errno.errorcode[code]}")


def pause(step):
    """Lets the test act before the program goes on."""
    print(step, flush=True)
    sys.stdin.readline()


def close_to_open(here, there):
    for size in [0, 1, 4097, 3 * MiB + 5]:
        os.mkdir(f"{here}/{size}")
        assert os.listdir(f"{there}/{size}") == []
        data = os.urandom(size)
        put(f"{here}/{size}/file", data)
        for side in [here, there]:
            assert os.stat(f"{side}/{size}/file").st_size == size
            assert get(f"{side}/{size}/file") == data
            assert os.listdir(f"{side}/{size}") == ["file"]
        put(f"{there}/{size}/file", b"more", "ab")
        assert get(f"{here}/{size}/file") == data + b"more"


def publish_points(here, there):
    path, seen = f"{here}/file", f"{there}/file"
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    os.close(os.dup(fd))
    os.write(fd, b"first")
    subprocess.run(["true"], pass_fds=[fd], check=True)
    assert get(path) == b"first" and os.listdir(here) == ["file"], "the mount's own readers see it at once"
    assert os.listdir(there) == [], "no close has published half of it"
    fails(errno.ENOTEMPTY, os.rmdir, here)
    os.fsync(fd)
    assert get(seen) == b"first"
    thread = threading.Thread(target=os.write, args=(fd, b" second"))
    thread.start()
    thread.join()
    assert get(seen) == b"first"
    with mmap.mmap(fd, 12) as mapped:
        os.close(fd)
        assert get(seen) == b"first second"
        mapped[:5] = b"FIRST"
    while get(seen) != b"FIRST second":
        pass
    subprocess.run(["sh", "-c", '{ echo a; /bin/echo b; echo c; } > "$0"', path], check=True)
    assert get(seen) == b"a\nb\nc\n"
    subprocess.run(["sh", "-c", '{ test -s "$1" && true; } > "$0"', path, seen], check=True)
    assert get(seen) == b"", "a redirection publishes at its end, also if nothing was written"
    for flag in [os.O_SYNC, os.O_DSYNC]:
        fd = os.open(path, os.O_WRONLY | os.O_TRUNC | flag)
        os.write(fd, b"%d" % flag)
        assert get(seen) == b"%d" % flag
        os.close(fd)
    killed = "import os, sys; os.write(os.open(sys.argv[1], os.O_WRONLY | os.O_TRUNC), b'so far'); os.kill(os.getpid(), 9)"
    subprocess.run([sys.executable, "-c", killed, path])
    while get(seen) != b"so far":
        pass


def overwrite(here, there):
    path = f"{here}/file"
    for round in range(10):
        data = os.urandom(100_000 - round)
        put(path, data)
        put(path, b"!", "ab")
        put(path, b"start", "r+b")
        assert get(path) == b"start" + data[5:] + b"!"
    old = get(path)
    with open(path, "rb") as reader, mmap.mmap(reader.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        put(path, b"new")
        assert get(path) == get(f"{there}/file") == b"new"
        assert mapped[:] == reader.read() == old, "an open file keeps its content"
    is_done = False

    def read_on():
        while not is_done:
            get(path)

    with ThreadPoolExecutor() as pool:
        reading = pool.submit(read_on)
        try:
            for round in range(15):
                put(path, b"%d" % round * 5000)
        finally:
            is_done = True
        reading.result()
    assert get(f"{there}/file") == b"14" * 5000


def rename_open(here, there):
    put(f"{here}/target", b"old")
    with open(f"{here}/target", "rb") as reader, open(f"{here}/.tmp", "xb", buffering=0) as file:
        file.write(b"new")
        inode = os.fstat(file.fileno()).st_ino
        os.rename(f"{here}/.tmp", f"{here}/target")
        assert os.listdir(there) == os.listdir(here) == ["target"]
        assert get(f"{there}/target") == b"new" and reader.read() == b"old"
        os.mkdir(f"{here}/d")
        os.rename(f"{here}/target", f"{here}/d/file")
        file.write(b"er")
        with open(f"{here}/d/unpublished", "xb"):
            os.rename(f"{here}/d", f"{here}/e")
            assert sorted(os.listdir(f"{here}/e")) == ["file", "unpublished"] and os.listdir(f"{there}/e") == ["file"]
            os.unlink(f"{here}/e/unpublished")
        assert os.stat(f"{here}/e/file").st_ino == inode
    assert os.listdir(there) == ["e"] and get(f"{there}/e/file") == b"newer"
    with open(f"{here}/removed", "w+b", buffering=0) as file:
        os.unlink(f"{here}/removed")
        file.write(b"still here")
        assert os.pread(file.fileno(), 99, 0) == b"still here" and os.fstat(file.fileno()).st_nlink == 0
    assert os.listdir(there) == os.listdir(here) == ["e"]
    # No worker has cached these, so their bytes must be fetched before their objects go.
    for name in ["moved", "unlinked"]:
        put(f"{there}/{name}", name.encode())
    with open(f"{here}/moved", "ab") as moved, open(f"{here}/unlinked", "rb") as unlinked:
        os.rename(f"{here}/moved", f"{here}/e/file")
        os.unlink(f"{here}/unlinked")
        moved.write(b"!")
        assert unlinked.read() == b"unlinked"
    assert get(f"{there}/e/file") == b"moved!"


def sizes(here, there):
    path = f"{here}/file"
    put(path, b"0123456789")
    os.truncate(path, 4)
    assert get(f"{there}/file") == b"0123"
    fd = os.open(path, os.O_RDWR)
    os.ftruncate(fd, 6)
    os.posix_fallocate(fd, 0, 8)
    os.pwrite(fd, b"x", 2 * MiB)
    punch_hole, keep_size = 2, 1
    assert ctypes.CDLL(None).fallocate(fd, punch_hole | keep_size, ctypes.c_int64(1), ctypes.c_int64(2)) == 0
    os.close(fd)
    assert get(path) == get(f"{there}/file") == b"0\0\x003".ljust(2 * MiB, b"\0") + b"x"
    fails(errno.EPERM, os.link, path, f"{here}/link")
    fails(errno.EPERM, os.mkfifo, f"{here}/fifo")
    fails(errno.EOPNOTSUPP, os.setxattr, path, "user.a", b"b")
    fails(errno.EILSEQ, put, os.fsencode(here) + b"/\xff", b"")


def exclusive(here, there):
    first, second = (os.open(f"{side}/file", os.O_WRONLY | os.O_CREAT | os.O_EXCL) for side in [here, there])
    fails(errno.EEXIST, put, f"{here}/file", b"", "xb")
    os.write(first, b"first")
    os.write(second, b"second")
    os.close(first)
    fails(errno.EEXIST, os.close, second)
    assert get(f"{there}/file") == b"first"


def conflicts(here, there, store=None):
    os.mkdir(f"{here}/d")
    idle, log = (os.open(f"{side}/d/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND) for side in [there, here])
    os.write(log, b"1")
    os.fsync(log)
    os.close(idle)
    # The store may give the file another etag, which is no conflict.
    for old, new in [("d/log", "d/renamed"), ("d", "e")]:
        os.rename(f"{here}/{old}", f"{here}/{new}")
        os.write(log, b"2")
        os.fsync(log)
    os.write(log, b"late")
    put(f"{there}/e/renamed", b"3", "ab")
    fails(errno.ESTALE, os.close, log)
    assert get(f"{here}/e/renamed") == b"1223"
    if store is not None:
        log = os.open(f"{here}/e/renamed", os.O_WRONLY | os.O_APPEND)
        os.write(log, b"late")
        put(f"{store}/e/renamed", b"4", "ab")
        fails(errno.ESTALE, os.close, log)
        assert get(f"{store}/e/renamed") == b"12234"


def follow(here, there, read_only):
    # Large enough to be cached when it is written.
    put(f"{here}/log", bytes(100_000))
    readers = [open(f"{side}/log", "rb", buffering=0) for side in [here, there, read_only]]
    assert all(reader.read() == bytes(100_000) for reader in readers)
    for side in [here, there, here]:
        put(f"{side}/log", b"line", "ab")
        for reader in readers:
            while (added := reader.read(100)) == b"":
                time.sleep(0.1)
            assert added == b"line"


def busy_directory(here):
    """The store is away between the pauses. mkdir takes the directory's lock, and finds the name on this mount."""
    os.chdir(here)
    for name in ["absolute", "relative"]:
        put(name, b"old")
    files = {name: open(f".{name}", "xb", buffering=0) for name in ["absolute", "relative", "removed", "probe"]}
    for file in files.values():
        file.write(b"new")
    with ThreadPoolExecutor(4) as pool:
        pause("written")
        calls = [
            pool.submit(os.rename, f"{here}/.absolute", f"{here}/absolute"),
            pool.submit(os.rename, ".relative", "relative"),
            pool.submit(files["removed"].close),
        ]
        pause("begun")
        calls.append(pool.submit(os.unlink, ".removed"))
        pause("begun")
        fails(errno.EEXIST, os.mkdir, ".probe")
        assert not any(call.done() for call in calls)
        pause("free")
        for call in calls:
            call.result()
    assert sorted(os.listdir()) == [".probe", "absolute", "relative"] and get("absolute") == get("relative") == b"new"


def refusals(root):
    fails(errno.EROFS, put, f"{root}/under-no-mount", b"x")
    fails(errno.EROFS, put, f"{root}/frozen/file", b"x")
    put(f"{root}/runs/crossing", b"x")
    fails(errno.EXDEV, os.rename, f"{root}/runs/crossing", f"{root}/disk/crossing")
    fails(errno.EPERM, os.link, f"{root}/runs/crossing", f"{root}/runs/linked")


def permissions(allowed, other):
    put(f"{allowed}/file", b"mine")
    fails(errno.EACCES, os.open, f"{other}/file", os.O_WRONLY)
    fails(errno.EACCES, os.open, f"{other}/new", os.O_WRONLY | os.O_CREAT)
    fails(errno.EACCES, os.mkdir, f"{other}/directory")
    fails(errno.EACCES, os.symlink, "file", f"{other}/link")
    fails(errno.EACCES, os.chmod, f"{other}/file", 0o777)
    fails(errno.EACCES, os.unlink, f"{other}/file")
    fails(errno.EACCES, os.rename, f"{other}/file", f"{allowed}/taken")
    fails(errno.EACCES, os.rename, f"{allowed}/file", f"{other}/file")
    with open(f"{allowed}/open", "wb", buffering=0) as file:
        file.write(b"mine too")
        fails(errno.EACCES, os.rename, f"{allowed}/open", f"{other}/file")
    assert os.listdir(other) == ["file"] and get(f"{other}/file") == b"kept"
    assert get(f"{allowed}/file") == b"mine" and get(f"{allowed}/open") == b"mine too"


def fill(here, there):
    put(f"{here}/file", b"old")
    free = shutil.disk_usage(here).free
    for name in ["file", "new"]:
        fd = os.open(f"{here}/{name}", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        written = 0
        try:
            while True:
                written += os.write(fd, bytes(MiB))
        except OSError as error:
            assert error.errno == errno.ENOSPC, error
        assert free - 2 * MiB <= written <= free, f"statfs promised {free} bytes, and {written} fit"
        fails(errno.ENOSPC, os.write, fd, b"x")
        fails(errno.ENOSPC, os.close, fd)
        while shutil.disk_usage(here).free < free - MiB:
            pass
    for side in [here, there]:
        assert os.listdir(side) == ["file"] and get(f"{side}/file") == b"old"
    put(f"{here}/file", b"new")
    assert get(f"{there}/file") == b"new"


def rename_directory(here, there, count):
    names = sorted(f"shard-{i}" for i in range(int(count)))
    os.makedirs(f"{here}/tmp/state")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: put(f"{here}/tmp/state/{name}", name.encode()), names))
        renaming = pool.submit(os.rename, f"{here}/tmp", f"{here}/done")
        while not renaming.done():
            assert os.listdir(there) in [["tmp"], ["done"]]
            if os.path.exists(f"{there}/done"):
                assert sorted(os.listdir(f"{there}/done/state")) == names
        renaming.result()
    for side in [here, there]:
        assert os.listdir(side) == ["done"] and sorted(os.listdir(f"{side}/done/state")) == names
        assert all(get(f"{side}/done/state/{name}") == name.encode() for name in names[::10])
    shutil.rmtree(f"{here}/done")
    assert os.listdir(there) == []


def many_files(directory, count, size, outcome):
    data = os.urandom(int(size))

    def write(number):
        path = f"{directory}/{number}"
        put(path, data) if outcome == "stored" else fails(errno.ENOSPC, put, path, data)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(write, range(int(count))))


def pending(here, there):
    """At the pause, two files are open with changes, and the close of a third waits for the store."""
    data = os.urandom(3 * MiB)
    put(f"{here}/appended", data)
    with open(f"{here}/appended", "ab", buffering=0) as appended, open(f"{here}/.tmp", "xb", buffering=0) as new:
        appended.write(b"a")
        new.write(data)
        os.fchmod(new.fileno(), 0o640)
        closing = os.open(f"{here}/closing", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        os.write(closing, data)
        pause("written")
        os.close(closing)
        appended.write(b"b")
        new.write(b"c")
        os.rename(f"{here}/.tmp", f"{here}/renamed")
    expected = {"appended": data + b"ab", "closing": data, "renamed": data + b"c"}
    assert {name: get(f"{there}/{name}") for name in os.listdir(there)} == expected
    assert stat.S_IMODE(os.stat(f"{there}/renamed").st_mode) == 0o640


def checkpoint(here, there, then):
    """Writes enough to start an early upload, and after the pause goes on as `then` says."""
    noise, name = os.urandom(3 * MiB), "checkpoint"
    pieces = [b"%8d" % number + noise for number in range(6)]
    expected = b"".join(pieces) + b"tail"
    put(f"{here}/{name}", b"old")
    fd = os.open(f"{here}/{name}", os.O_WRONLY | os.O_TRUNC)
    for piece in pieces:
        os.write(fd, piece)
    pause("written")
    assert get(f"{there}/{name}") == b"old" and os.listdir(there) == [name]
    os.write(fd, b"tail")
    os.fchmod(fd, 0o600)
    if then == "refused":
        fails(errno.ENOSPC, os.close, fd)
        assert get(f"{there}/{name}") == b"old"
        return
    if then == "sync, seek back":
        os.fsync(fd)
    if then.endswith("seek back"):
        os.pwrite(fd, b"header", 0)
        expected = b"header" + expected[6:]
    if then == "rename":
        name = "renamed"
        os.rename(f"{here}/checkpoint", f"{here}/{name}")
    os.close(fd)
    assert os.listdir(there) == [name]
    assert get(f"{there}/{name}") == expected and get(f"{here}/{name}") == expected
    assert stat.S_IMODE(os.stat(f"{there}/{name}").st_mode) == 0o600


def busy(here, there):
    """Writes, renames and removes in four threads, until the test ends the pause."""
    is_done = False

    def work(name):
        while True:
            pieces = [os.urandom(MiB), os.urandom(5000), os.urandom(70_000)]
            os.mkdir(f"{here}/{name}.d")
            with open(f"{here}/{name}.d/.tmp", "xb", buffering=0) as file:
                for piece in pieces * 3:
                    file.write(piece)
            os.rename(f"{here}/{name}.d/.tmp", f"{here}/{name}")
            os.rmdir(f"{here}/{name}.d")
            assert get(f"{here}/{name}") == b"".join(pieces * 3)
            if is_done:
                return b"".join(pieces * 3)

    with ThreadPoolExecutor() as pool:
        results = {name: pool.submit(work, name) for name in "abcd"}
        pause("started")
        is_done = True
    assert {name: get(f"{there}/{name}") for name in os.listdir(there)} == {n: r.result() for n, r in results.items()}


def unserved(here):
    put(f"{here}/file", b"old")
    fd = os.open(f"{here}/file", os.O_WRONLY | os.O_TRUNC)
    os.write(fd, b"half")
    pause("written")
    fails(errno.EIO, os.write, fd, b" and the rest")
    pause("failed")
    fails(errno.EIO, os.close, fd)
    assert get(f"{here}/file") == b"old"


def killed_unserved(here):
    """Writers end while the mount has no server. One that waits for it loses nothing."""

    def start(name, then):
        ready, go = os.pipe(), os.pipe()
        pid = os.fork()
        if pid == 0:
            fds = [os.open(f"{here}/{name}-{i}", os.O_WRONLY | os.O_CREAT) for i in range(3)]
            for fd in fds:
                os.write(fd, name.encode())
            os.write(ready[1], b".")
            os.read(go[0], 1)
            then(fds)
            os._exit(0)
        os.read(ready[0], 1)
        return pid, go[1]

    def close_all(fds):
        for fd in fds:
            os.close(fd)

    (killed, go_killed), (patient, go_patient) = start("killed", close_all), start("patient", close_all)
    pause("written")
    for go in (go_killed, go_patient):
        os.write(go, b".")
    os.kill(killed, signal.SIGKILL)
    os.waitpid(killed, 0)
    pause("killed")
    assert os.waitpid(patient, 0)[1] == 0
    assert [get(f"{here}/{name}-2") for name in ("killed", "patient")] == [b"killed", b"patient"]


def as_user(here, there):
    os.chmod(here, 0o1777)
    put(f"{here}/of-root", b"secret")
    os.chmod(f"{here}/of-root", 0o600)
    put(f"{here}/given", b"")
    os.chown(f"{here}/given", 1234, 5678)
    os.setgid(5678)
    os.setuid(1234)
    os.mkdir(f"{here}/own", 0o700)
    put(f"{here}/own/file", b"x")
    os.chmod(f"{here}/given", 0o640)
    os.utime(f"{here}/given", (1e9, 1e9 + 0.25))
    shutil.copystat(f"{here}/given", f"{here}/own/file")
    assert sorted(os.listdir(here)) == ["given", "of-root", "own"]
    fails(errno.EACCES, get, f"{here}/of-root")
    fails(errno.EPERM, os.unlink, f"{here}/of-root")
    for side in [here, there]:
        found = os.stat(f"{side}/own/file")
        assert (found.st_uid, found.st_gid, found.st_mode, found.st_mtime) == (1234, 5678, 0o100640, 1e9 + 0.25), found


def locks(here):
    path = f"{here}/file.lock"
    for first, second in [(os.O_RDWR | os.O_TRUNC, os.O_RDWR | os.O_TRUNC), (os.O_RDONLY, os.O_WRONLY)]:
        holder = os.open(path, first | os.O_CREAT)
        fcntl.flock(holder, fcntl.LOCK_EX)
        os.fsync(holder)
        waiter = os.open(path, second | os.O_CREAT)
        fails(errno.EWOULDBLOCK, fcntl.flock, waiter, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(holder)
        fcntl.flock(waiter, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.fsync(waiter)
        os.close(waiter)


globals()[sys.argv[1]](*sys.argv[2:])
