"""ASGI middleware that `headpond run --reload` adds to vLLM. It needs only the standard library.

vLLM's own pause is no boundary between versions: preempted requests continue after it, and newer releases fail new ones.
The gate holds new requests while the admitted ones finish, so that `run` pauses an empty engine. The development routes need
the engine's API key or, if it has none, a caller on this machine. `run` controls the gate with `POST /headpond/COMMAND`
and a secret header.

Only `run` opens the gate, and no timer does, because the weights behind it may be erased. A request counts as admitted
only while it can use the model: not while its client is sending it, or reading an answer that is complete.
"""

from __future__ import annotations

import asyncio
import hmac
import ipaddress
import json
import logging
import os
import re
import time
from collections import deque
from typing import Any, Awaitable, Callable, Dict, Literal

Message = Dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Message, Receive, Send], Awaitable[None]]
# `holding`: another program has paused the engine. `draining` becomes `closed` when no request is admitted.
State = Literal["starting", "open", "holding", "draining", "closed", "stopping"]

# By the last segment of their paths, which --root-path does not change.
DEVELOPMENT = frozenset(
    """abort_requests collective_rpc finish_weight_update get_world_size init_weight_transfer_engine is_paused is_sleeping
    pause release_kv_cache_memory reset_encoder_cache reset_mm_cache reset_prefix_cache resume server_info
    shutdown_weight_transfer_engine sleep start_draft_weight_update start_weight_update update_weight_version
    update_weights wake_up weight_checker weight_info""".split()
)
# A proxy or a browser on this machine sends these, and acts for somebody else.
INDIRECT = re.compile(rb"forwarded|x-forwarded-.*|x-real-ip|via|origin")
NOT_LOCAL = "Only programs on the engine's machine may call this route. For other callers, start vLLM with --api-key."
# A trainer may wait for these before it ends its pause.
WITHOUT_INFERENCE = frozenset(
    """count_tokens derender detokenize is_scaling_elastic_ep load_lora_adapter render start_profile stop_profile
    tokenize unload_lora_adapter""".split()
)
HEALTH = frozenset(("health", "health_generate", "ping"))
# The numbers by which routers choose an engine, by route.
QUEUE_LENGTHS = {
    "metrics": re.compile(rb"^(vllm[:_]num_requests_waiting(?:\{.*\})? )(\S+)", re.MULTILINE),
    "load": re.compile(rb'("server_load": ?)(\d+)'),
}
STATE_AFTER: dict[str, State] = {"open": "open", "hold": "holding", "close": "draining", "stop": "stopping"}
# After this time without a message, a switch no longer waits for a WebSocket, nor a restart for a reader.
STALLED_SECONDS = 10.0
# For each response, except in a drain: then the rest of the answer is buffered, as vLLM would buffer its tokens.
UNSENT_MESSAGES_MAX = 16


class Gate:
    def __init__(self, app: App) -> None:
        settings = json.loads(os.environ["_HEADPOND_GATE"])
        self.app = app
        self.secret: bytes = settings["secret"].encode()
        self.api_keys: list[bytes] = [key.encode() for key in settings["apiKeys"]]
        self.state: State = "starting" if settings.get("startsClosed") else "open"
        # It lasts as long as the process, because NaN outlasts a reload.
        self.is_defective = False
        self.admitted: set[Exchange] = set()
        # Complete answers that their clients are still reading.
        self.delivering: set[Exchange] = set()
        self.held = 0
        self.changed = asyncio.Event()
        logging.getLogger("uvicorn.access").addFilter(lambda record: "?headpond'" not in str(record.args))

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket") or scope.get("method") == "OPTIONS":
            return await self.app(scope, receive, send)
        parent, _, name = scope["path"].rstrip("/\n").rpartition("/")
        headers = dict(scope["headers"])
        if hmac.compare_digest(headers.get(b"x-headpond-gate", b""), self.secret):
            if not parent.endswith("/headpond"):
                return await self.app(scope, receive, send)
            await self.obey(name)
            # The engine's core answers nothing else during another program's development call.
            calls = sum(each.name in DEVELOPMENT for each in self.admitted)
            readers = sum(not each.is_stalled() for each in self.delivering)
            return await respond(scope, send, 200, {"calls": calls, "readers": readers})
        if name in DEVELOPMENT and not (self.has_key(headers) if self.api_keys else is_local(scope)):
            return await respond(scope, send, 401, {"error": "Unauthorized" if self.api_keys else NOT_LOCAL})
        is_unready = self.state == "starting" or self.refuses(name)
        if name in HEALTH and is_unready:
            return await self.refuse(scope, send)
        if name == "health_generate" and self.state != "open":
            # It would run the model, or report the pause as a failure.
            return await self.app({**scope, "path": f"{parent}/health"}, receive, send)
        if self.held and name in QUEUE_LENGTHS and scope.get("method") == "GET":
            return await self.add_held(QUEUE_LENGTHS[name], scope, receive, send)
        # Clients take the list of models as a sign of readiness, and during a start it lacks the adapters.
        is_gated = name == "health_generate" or (name == "models" and is_unready)
        # Any other route may run the model, also one that a later release adds.
        if not is_gated and (scope.get("method") in ("GET", "HEAD") or name in ("ping", "cancel")):
            return await self.app(scope, receive, send)
        exchange = (HttpExchange if scope["type"] == "http" else SocketExchange)(self, name, scope, receive, send)
        if await self.admit(exchange):
            await exchange.run()

    async def admit(self, exchange: Exchange) -> bool:
        """Waits while the gate holds the request. Returns false if it has answered with 503 instead."""
        self.held += 1
        try:
            while not self.refuses(exchange.name):
                if self.passes(exchange.name):
                    self.admitted.add(exchange)
                    return True
                await self.changed.wait()
        finally:
            self.held -= 1
        await self.refuse(exchange.scope, exchange.to_client)
        return False

    def release(self, exchange: Exchange) -> None:
        self.admitted.discard(exchange)
        if self.state == "draining" and not self.admitted:
            self.enter("closed")

    def passes(self, name: str) -> bool:
        if self.state == "holding":
            return name in DEVELOPMENT or name in WITHOUT_INFERENCE
        # The admitted requests may need a /resume or an /abort_requests to end.
        return self.state == "open" or (self.state == "draining" and name in DEVELOPMENT)

    def refuses(self, name: str) -> bool:
        return self.state == "stopping" or (self.is_defective and name not in DEVELOPMENT)

    async def refuse(self, scope: Message, send: Send) -> None:
        defect = "The engine's weights are defective. Roll back, or publish a correction."
        message = defect if self.is_defective else f"The engine is {self.state}. Try again."
        await respond(scope, send, 503, {"error": {"message": message, "type": "ServiceUnavailableError", "code": 503}})

    async def obey(self, command: str) -> None:
        if command == "cut":
            for each in self.admitted:
                each.cut()
        elif command == "refuse":
            self.is_defective = True
            self.enter("open")
        elif command in STATE_AFTER:
            self.enter(STATE_AFTER[command])
        while command == "close" and self.state == "draining":
            for each in self.admitted:
                each.hurry()
            timer = asyncio.get_running_loop().call_later(STALLED_SECONDS / 10, self.notify)
            await self.changed.wait()
            timer.cancel()

    def enter(self, state: State) -> None:
        # A command that `run` has abandoned may arrive late.
        if self.state != "stopping":
            self.state = "closed" if state == "draining" and not self.admitted else state
        self.notify()

    def notify(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()

    async def add_held(self, number: re.Pattern[bytes], scope: Message, receive: Receive, send: Send) -> None:
        """Adds the held requests to the first such number in the response. Routers sum those of all ranks."""
        messages: list[Message] = []

        async def collect(message: Message) -> None:
            messages.append(message)

        await self.app(without_header(scope, b"accept-encoding"), receive, collect)
        body = b"".join(each.get("body", b"") for each in messages)
        body = number.sub(lambda match: b"%s%d" % (match[1], float(match[2]) + self.held), body, count=1)
        await send(without_header(messages[0], b"content-length"))
        await send({"type": "http.response.body", "body": body})

    def has_key(self, headers: dict[bytes, bytes]) -> bool:
        scheme, _, given = headers.get(b"authorization", b"").partition(b" ")
        return scheme.lower() == b"bearer" and any(hmac.compare_digest(given, key) for key in self.api_keys)


class Exchange:
    """A request and its response, between the client and vLLM."""

    def __init__(self, gate: Gate, name: str, scope: Message, receive: Receive, send: Send) -> None:
        self.gate, self.name, self.scope, self.from_client, self.to_client = gate, name, scope, receive, send
        self.task = asyncio.current_task()
        self.progressed_at = time.monotonic()
        self.is_cut = False

    def hurry(self) -> None:
        """Stops waiting for the client, because a drain waits for this exchange."""
        raise NotImplementedError

    def is_stalled(self) -> bool:
        return time.monotonic() - self.progressed_at >= STALLED_SECONDS

    def cut(self) -> None:
        self.is_cut = True
        if self.task:
            self.task.cancel()


class HttpExchange(Exchange):
    """A task of its own writes the response, because a write that waits for the client cannot be taken back."""

    async def run(self) -> None:
        self.unsent: deque[Message] = deque()
        self.has_unsent, self.has_space = asyncio.Event(), asyncio.Event()
        self.has_body = self.has_ended = False
        self.writer = asyncio.create_task(self.write())
        try:
            await self.gate.app(self.scope, self.receive, self.send)
        except asyncio.CancelledError:
            self.writer.cancel()
            raise
        finally:
            self.has_ended = True
            self.has_unsent.set()
            self.gate.release(self)
            self.gate.delivering.add(self)
            try:
                await self.writer
            finally:
                self.gate.delivering.discard(self)

    async def receive(self) -> Message:
        # A development call may act without reading its body.
        if self.has_body or self.name in DEVELOPMENT:
            return await self.from_client()
        self.gate.release(self)
        message = await self.from_client()
        self.has_body = not message.get("more_body")
        if self.has_ended or not self.has_body or await self.gate.admit(self):
            # Another task of vLLM may have answered meanwhile.
            if self.has_ended:
                self.gate.release(self)
            return message
        self.has_ended = True
        return {"type": "http.disconnect"}

    async def send(self, message: Message) -> None:
        while len(self.unsent) >= UNSENT_MESSAGES_MAX and self.gate.state != "draining" and not self.writer.done():
            self.has_space.clear()
            await self.has_space.wait()
        if self.writer.done():
            self.writer.result()
        if not self.has_ended:
            self.unsent.append(message)
            self.has_unsent.set()

    async def write(self) -> None:
        while self.unsent or not self.has_ended:
            if not self.unsent:
                self.has_unsent.clear()
                await self.has_unsent.wait()
                continue
            self.progressed_at = time.monotonic()
            try:
                await self.to_client(self.unsent.popleft())
            finally:
                self.has_space.set()

    def hurry(self) -> None:
        self.has_space.set()


class SocketExchange(Exchange):
    """A WebSocket may keep a generation open between its messages, so it cannot outlast a switch."""

    async def run(self) -> None:
        try:
            await self.gate.app(self.scope, self.receive, self.send)
        except asyncio.CancelledError:
            if not self.is_cut:
                raise
        finally:
            self.gate.release(self)
        if self.is_cut:
            await self.gate.refuse(self.scope, self.to_client)

    async def receive(self) -> Message:
        message = await self.from_client()
        self.progressed_at = time.monotonic()
        return message

    async def send(self, message: Message) -> None:
        await self.to_client(message)
        self.progressed_at = time.monotonic()

    def hurry(self) -> None:
        if self.is_stalled() and not self.is_cut:
            self.cut()


def is_local(scope: Message) -> bool:
    if any(INDIRECT.fullmatch(name.lower()) for name, _ in scope["headers"]):
        return False
    client, server = scope.get("client"), scope.get("server")
    if not client:
        # ASGI gives a Unix socket a path and no port.
        return server is not None and server[1] is None
    address = ipaddress.ip_address(client[0])
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback or (server is not None and client[0] == server[0])


def without_header(message: Message, name: bytes) -> Message:
    return {**message, "headers": [each for each in message.get("headers", ()) if each[0].lower() != name]}


async def respond(scope: Message, send: Send, status: int, body: Message) -> None:
    if scope["type"] == "websocket":
        return await send({"type": "websocket.close", "code": 1013})
    await send({"type": "http.response.start", "status": status, "headers": [(b"content-type", b"application/json")]})
    await send({"type": "http.response.body", "body": json.dumps(body).encode()})
