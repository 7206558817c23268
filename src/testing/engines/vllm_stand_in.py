"""A server with the faults of vLLM's reloads, which loads --middleware as vLLM does.

It ignores a new configuration, keeps tensors that a version lacks, and answers from its prefix cache until a pause.
Its KV cache holds one request, so the others are preempted, and a pause does not wait for those. New requests get 503
during a pause. After a failed reload it looks healthy until a request kills it.

An answer is `KIND/VALUES`: the configuration's `kind`, and the first byte of each tensor that took part. The value 66
fails a load, 67 hangs it, and 68 is NaN, which outlasts a reload.
The kind `packed` reloads wrongly, and `crashing` does not start. A reload of `vision` skips all tensors but the first,
and so does its score.
"""

import asyncio
import json
import os
import pkgutil
import signal
import sys
from pathlib import Path


def option(name):
    return sys.argv[sys.argv.index(name) + 1] if name in sys.argv else None


def directory_of(name):
    if name.startswith("/"):
        return Path(name)
    repository = Path(os.environ["HF_HUB_CACHE"], "models--" + name.replace("/", "--"))
    return repository / "snapshots" / (repository / "refs/main").read_text()


def tensors_of(directory):
    data = next(Path(directory).glob("*.safetensors")).read_bytes()
    start = 8 + int.from_bytes(data[:8], "little")
    header = json.loads(data[8:start])
    return {name: data[start + each["data_offsets"][0]] for name, each in header.items() if name != "__metadata__"}


class Engine:
    def __init__(self):
        self.first = directory_of(option("serve"))
        self.weights, self.adapters, self.cached = tensors_of(self.first), {}, []
        self.is_paused = self.is_broken = self.has_nan = False
        self.running, self.aborts = None, 0
        name, _, path = (option("--lora-modules") or "").partition("=")
        if self.kind() == "crashing" or (path and self.load_adapter(name, directory_of(path))[0] != 200):
            sys.exit(9)

    def kind(self):
        return json.loads((self.first / "config.json").read_text())["kind"]

    def load_adapter(self, name, path):
        values = list(tensors_of(path).values())
        if 66 in values:
            return 500, "the rank is too high"
        self.adapters[name] = values
        return 200, {}

    async def complete(self, body):
        added = self.adapters.get(body.get("model"), [])
        if not added and body.get("model", option("serve")) != option("serve"):
            return 404, "no such model"
        if self.is_paused:
            return 503, "the engine is paused"
        if self.is_broken:
            os._exit(0)
        if body["max_tokens"] > 1000:
            print("a long request runs", file=sys.stderr)
        self.cached = self.cached or list(self.weights.values())
        used, aborts, left = dict.fromkeys(self.cached), self.aborts, body["max_tokens"]
        while left > 0 and aborts == self.aborts:
            if not self.is_paused:
                self.running = used
            if self.running is used:
                used.update(dict.fromkeys([*self.weights.values(), *added]))
                left -= 1
            await asyncio.sleep(0.005)
        if self.running is used:
            self.running = None
        self.has_nan |= 68 in used
        if self.has_nan:
            return 400, "Out of range float values are not JSON compliant: nan"
        text = "cut" if left > 0 else f"{self.kind()}/{'+'.join(map(str, used))}"
        score = next(iter(used)) if self.kind() == "vision" else sum(used)
        return 200, {"choices": [{"text": text, "logprobs": {"token_logprobs": [-score]}}]}

    async def answer(self, path, query, body):
        if path == "/v1/completions":
            return await self.complete(body)
        if path == "/v1/load_lora_adapter":
            await asyncio.sleep(0.05)
            return self.load_adapter(body["lora_name"], body["lora_path"])
        if path == "/v1/unload_lora_adapter":
            return 200 if self.adapters.pop(body["lora_name"], None) else 404, {}
        if path == "/weight_checker":
            if body["action"] == "reset":
                self.weights = dict.fromkeys(self.weights, 0)
            # A packed copy is no parameter.
            return 200, {"checksums": {name: str(abs(value)) for name, value in self.weights.items()}}
        if path == "/collective_rpc":
            for name, value in tensors_of(body["kwargs"]["weights_path"]).items():
                self.weights[name] = -value if self.kind() == "packed" else value
                if self.kind() == "vision":
                    break
            await asyncio.sleep(3600 if 67 in self.weights.values() else 0.02)
            self.is_broken |= 66 in self.weights.values()
            return (500, "out of memory") if self.is_broken else (200, {})
        if path in ("/pause", "/resume"):
            self.is_paused = path == "/pause"
            self.aborts += self.is_paused and query != b"mode=wait"
            while self.is_paused and self.running is not None:
                await asyncio.sleep(0.002)
            self.cached = []
            return 200, {}
        facts = {"/health": os.getpid(), "/mirror": os.environ.get("HF_ENDPOINT"), "/is_paused": {"is_paused": self.is_paused}}
        return 200 if path in facts else 404, facts.get(path)

    async def __call__(self, scope, receive, send):
        body = json.loads((await receive())["body"] or "{}")
        has_key = (b"authorization", f"Bearer {option('--api-key')}".encode()) in scope["headers"]
        is_refused = scope["path"].endswith("_adapter") and not has_key
        status, answer = (401, {}) if is_refused else await self.answer(scope["path"], scope["query_string"], body)
        await send({"status": status})
        await send({"body": json.dumps(answer).encode()})


async def serve(app, reader, writer):
    words = (await reader.readline()).decode().split()
    headers = {}
    while line := (await reader.readline()).strip():
        name, _, value = line.partition(b": ")
        headers[name.lower()] = value
    body = await reader.readexactly(int(headers.get(b"content-length", 0)))

    async def receive():
        return {"body": body}

    async def send(message):
        writer.write(message.get("body") or b"HTTP/1.0 %d \r\n\r\n" % message["status"])

    if words:
        path, _, query = words[1].partition("?")
        scope = {"type": "http", "method": words[0], "path": path, "query_string": query.encode()}
        for end, name in ("client", "peername"), ("server", "sockname"):
            address = writer.get_extra_info(name)
            scope[end] = address[:2] if isinstance(address, tuple) else (address, None) if address else None
        await app({**scope, "headers": list(headers.items())}, receive, send)
    writer.close()


async def main():
    app = Engine()
    if option("--middleware"):
        app = pkgutil.resolve_name(option("--middleware"))(app)
    if option("--shutdown-timeout"):
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    server = await asyncio.start_server(lambda *streams: serve(app, *streams), "127.0.0.1", int(option("--port")))
    await server.serve_forever()


asyncio.run(main())
