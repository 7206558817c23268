"""Prints the seconds that the gate adds to one request, around an application that answers at once."""

import asyncio
import time

from headpond_gate import Gate

COUNT = 50_000
SCOPE = {"type": "http", "method": "POST", "path": "/v1/completions", "headers": [(b"h%d" % i, b"v") for i in range(10)]}


async def client(_message=None):
    return {}


async def empty(_scope, receive, send):
    await receive()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})


async def seconds_of(app):
    began = time.perf_counter()
    for _ in range(COUNT):
        await app(SCOPE, client, client)
    return (time.perf_counter() - began) / COUNT


async def main():
    print(await seconds_of(Gate(empty)) - await seconds_of(empty))


asyncio.run(main())
