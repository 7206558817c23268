"""Reads objects in turn, each in ranges of 8 MiB on 16 connections. The kernel drops the bodies (MSG_TRUNC), so the
client needs almost no CPU time.

Usage: discard-ranges.py ENDPOINT OBJECT_BYTES PATH...
"""

import socket
import sys
import threading
from urllib.parse import urlsplit

RANGE_BYTES = 8 << 20
CONNECTIONS = 16

endpoint = urlsplit(sys.argv[1])
object_bytes = int(sys.argv[2])
unused = bytearray(RANGE_BYTES)
received = []


def read_ranges(connection, path, starts):
    for start in starts:
        length = min(RANGE_BYTES, object_bytes - start)
        request = f"GET {path} HTTP/1.1\r\nHost: {endpoint.netloc}\r\nRange: bytes={start}-{start + length - 1}\r\n\r\n"
        connection.sendall(request.encode())
        head, _, body = connection.recv(4096).partition(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 206"):
            raise RuntimeError(head)
        rest = connection.recv_into(unused, length - len(body), socket.MSG_TRUNC | socket.MSG_WAITALL)
        received.append(len(body) + rest)


connections = [socket.create_connection((endpoint.hostname, endpoint.port)) for _ in range(CONNECTIONS)]
for path in sys.argv[3:]:
    starts = iter(range(0, object_bytes, RANGE_BYTES))
    threads = [threading.Thread(target=read_ranges, args=(each, path, starts)) for each in connections]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
if sum(received) != object_bytes * len(sys.argv[3:]):
    sys.exit(f"received only {sum(received)} bytes")
