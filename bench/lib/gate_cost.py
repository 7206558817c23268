"""Prints the seconds that the gate adds to one request, around an application that does nothing."""

import asyncio
import time

from headpond_gate import Gate

COUNT = 200_000
SCOPE = {"type": "http", "method": "POST", "path": "/v1/completions", "headers": [(b"h%d" % i, b"v") for i in range(10)]}


async def empty(_scope, _receive, _send):
    pass


async def seconds_of(app):
    began = time.perf_counter()
    for _ in range(COUNT):
        await app(SCOPE, None, None)
    return (time.perf_counter() - began) / COUNT


async def main():
    print(await seconds_of(Gate(empty)) - await seconds_of(empty))


asyncio.run(main())
