"""Middleware for vLLM. Once for each creation of the file $FAIL_RELOAD, a reload gets a directory without weights."""
import json
import os


class FailingReload:
    def __init__(self, app):
        self.app = app

    async def __call__(self, scope, receive, send):
        marker = os.environ["FAIL_RELOAD"]
        if scope.get("path") != "/collective_rpc" or not os.path.exists(marker):
            return await self.app(scope, receive, send)
        os.remove(marker)
        body = {"method": "reload_weights", "kwargs": {"weights_path": os.path.dirname(marker)}}

        async def replaced():
            return {**await receive(), "body": json.dumps(body).encode(), "more_body": False}

        await self.app(scope, replaced, send)
