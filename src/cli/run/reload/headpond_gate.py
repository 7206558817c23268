"""ASGI middleware that `headpond run --reload` adds to vLLM. It needs only the standard library.

vLLM's own pause is no boundary between versions: preempted requests continue after it, and newer releases fail new ones.
The gate holds new requests while the admitted ones finish, so that `run` pauses an empty engine. It also requires the
engine's API key on the development routes. `run` controls it with `POST /headpond/COMMAND` and a secret header.
"""

from __future__ import annotations

import asyncio
import hmac
import json
import logging
import os
from typing import Any, Awaitable, Callable, Dict, Literal

Message = Dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Message, Receive, Send], Awaitable[None]]
State = Literal["open", "draining", "closed", "stopping"]

# By the last segment of their paths, which --root-path does not change.
DEVELOPMENT = frozenset(
    """abort_requests collective_rpc finish_weight_update get_world_size init_weight_transfer_engine is_paused is_sleeping
    pause release_kv_cache_memory reset_encoder_cache reset_mm_cache reset_prefix_cache resume server_info
    shutdown_weight_transfer_engine sleep start_draft_weight_update start_weight_update update_weight_version
    update_weights wake_up weight_checker weight_info""".split()
)


class Gate:
    def __init__(self, app: App) -> None:
        settings = json.loads(os.environ["_HEADPOND_GATE"])
        self.app = app
        self.secret: bytes = settings["secret"].encode()
        self.api_keys: list[bytes] = [key.encode() for key in settings["apiKeys"]]
        self.state: State = "open"
        self.admitted: set[asyncio.Task[Any] | None] = set()
        # Development calls of other programs. The engine's core answers nothing else during one.
        self.calls = 0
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
            return await respond(scope, send, 200, {"calls": self.calls})
        is_call = name in DEVELOPMENT
        if is_call and not self.is_authorized(headers.get(b"authorization", b"")):
            return await respond(scope, send, 401, {"error": "Unauthorized"})
        if name == "health_generate" and self.state != "open":
            # It would run the model, or report the pause as a failure.
            return await self.app({**scope, "path": f"{parent}/health"}, receive, send)
        # Any other route may run the model, also one that a later release adds.
        if name != "health_generate" and (scope.get("method") in ("GET", "HEAD") or name in ("ping", "cancel")):
            return await self.app(scope, receive, send)
        # The admitted requests may need a /resume or an /abort_requests to end.
        while self.state == "closed" or (self.state == "draining" and not is_call):
            await self.changed.wait()
        if self.state == "stopping":
            error = {"message": "The engine is stopping. Try again.", "type": "ServiceUnavailableError", "code": 503}
            return await respond(scope, send, 503, {"error": error})
        task = asyncio.current_task()
        self.admitted.add(task)
        self.calls += is_call
        try:
            await self.app(scope, receive, send)
        finally:
            self.admitted.discard(task)
            self.calls -= is_call
            if self.state == "draining" and not self.admitted:
                self.enter("closed")

    async def obey(self, command: str) -> None:
        if command == "close":
            self.enter("draining" if self.admitted else "closed")
            while self.state == "draining":
                await self.changed.wait()
        elif command == "cut":
            for task in filter(None, self.admitted):
                task.cancel()
        elif command == "open":
            self.enter("open")
        elif command == "stop":
            self.enter("stopping")

    def enter(self, state: State) -> None:
        self.state = state
        self.changed.set()
        self.changed = asyncio.Event()

    def is_authorized(self, header: bytes) -> bool:
        scheme, _, given = header.partition(b" ")
        is_known = any(hmac.compare_digest(given, key) for key in self.api_keys)
        return not self.api_keys or (scheme.lower() == b"bearer" and is_known)


async def respond(scope: Message, send: Send, status: int, body: Message) -> None:
    if scope["type"] == "websocket":
        return await send({"type": "websocket.close", "code": 1013})
    await send({"type": "http.response.start", "status": status, "headers": [(b"content-type", b"application/json")]})
    await send({"type": "http.response.body", "body": json.dumps(body).encode()})
