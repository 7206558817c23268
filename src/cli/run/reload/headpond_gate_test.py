"""Tests of the gate through ASGI, without sockets. gate.integration.test.ts runs them."""

import asyncio
import json
import unittest
from unittest.mock import patch

from headpond_gate import Gate

TOKENS = 100
LOCAL = {"client": ("127.0.0.1", 40000), "server": ("127.0.0.1", 8000)}
REMOTE = {"client": ("192.0.2.7", 40000), "server": ("192.0.2.1", 8000)}
CALLS = """/wake_up /v1/load_lora_adapter /tokenize /v1/messages/count_tokens /v1/completions/derender
/is_scaling_elastic_ep""".split()
PAGES = {
    "/metrics": b'vllm:num_requests_waiting{engine="0"} 2.0\nvllm:num_requests_waiting{engine="1"} 0.0\n',
    "/load": b'{"server_load":2}',
}


async def settle():
    for _ in range(3 * TOKENS):
        await asyncio.sleep(0)


class Client:
    def __init__(self, gate, path, reads=True, more_body=False, **scope):
        self.sent, self.got, self.reads = asyncio.Queue(), [], asyncio.Event()
        self.sent.put_nowait({"type": "http.request", "more_body": more_body})
        if reads:
            self.reads.set()
        scope = {"type": "http", "method": "POST", "path": path, "headers": [], **LOCAL, **scope}
        self.task = asyncio.create_task(gate(scope, self.sent.get, self.read))

    async def read(self, message):
        await self.reads.wait()
        self.got.append(message)

    @property
    def statuses(self):
        return [each["status"] for each in self.got if "status" in each]

    @property
    def body(self):
        return b"".join(each.get("body", b"") for each in self.got)


class GateTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.gate, self.weights, self.computes = Gate(self.engine), b"1", asyncio.Event()
        self.computes.set()
        await self.command("open")

    async def engine(self, scope, receive, send):
        while (await receive()).get("more_body") or scope["type"] == "websocket":
            pass
        await send({"status": 200})
        if scope["path"] != "/v1/completions":
            return await send({"body": PAGES.get(scope["path"], b"")})
        for _ in range(TOKENS):
            await self.computes.wait()
            await send({"body": self.weights})

    async def ask(self, path="/v1/completions", **options):
        client = Client(self.gate, path, **options)
        await settle()
        return client

    def command(self, name):
        return self.ask(f"/headpond/{name}", headers=[(b"x-headpond-gate", b"secret")])

    async def switch(self):
        self.assertEqual((await self.command("close")).statuses, [200])
        self.weights = b"2"

    async def test_a_drain_waits_for_the_model(self):
        self.computes.clear()
        await self.ask(reads=False)
        closing = await self.command("close")
        self.assertEqual(closing.statuses, [])
        self.computes.set()
        await settle()
        self.assertEqual(closing.statuses, [200])

    async def test_a_slow_reader_delays_no_switch_and_gets_its_whole_answer(self):
        client = await self.ask(reads=False)
        await self.switch()
        client.reads.set()
        await settle()
        self.assertEqual(client.body, b"1" * TOKENS)

    async def test_a_restart_waits_for_a_reader_until_it_has_stalled(self):
        await self.ask(reads=False)
        await self.switch()
        for seconds, readers in (3600, 1), (0, 0):
            with patch("headpond_gate.STALLED_SECONDS", seconds):
                self.assertEqual(json.loads((await self.command("stop")).body)["readers"], readers)

    async def test_a_slow_sender_delays_no_switch_and_is_answered_after_it(self):
        for command, status in ("open", 200), ("stop", 503):
            client = await self.ask(more_body=True)
            await self.switch()
            client.sent.put_nowait({"type": "http.request"})
            await settle()
            self.assertEqual(client.statuses, [])
            await self.command(command)
            self.assertEqual((client.statuses, client.task.done()), ([status], True))

    async def test_a_drain_closes_a_websocket_only_when_it_is_idle(self):
        socket = await self.ask("/v1/realtime", type="websocket")
        for seconds, statuses, codes in (3600, [], []), (0, [200], [1013]):
            with patch("headpond_gate.STALLED_SECONDS", seconds):
                self.assertEqual((await self.command("close")).statuses, statuses)
                self.assertEqual([each["code"] for each in socket.got], codes)

    async def test_held_requests_count_as_waiting_once(self):
        await self.switch()
        await self.ask()
        for path, page in PAGES.items():
            self.assertEqual((await self.ask(path, method="GET")).body, page.replace(b"2.0", b"3").replace(b"2", b"3"))
        await self.command("open")
        self.assertEqual((await self.ask("/load", method="GET")).body, PAGES["/load"])

    async def test_the_calls_of_a_program_pass_during_its_pause_but_not_during_a_reload(self):
        for command, statuses in ("hold", [200]), ("close", []):
            await self.command(command)
            self.assertEqual((await self.ask()).statuses, [])
            for path in CALLS:
                self.assertEqual((await self.ask(path)).statuses, statuses, path)

    async def test_a_starting_engine_is_healthy_and_answers_only_if_its_weights_are_sound(self):
        for command, status in ("open", 200), ("refuse", 503):
            self.gate = Gate(self.engine)
            early = await self.ask()
            self.assertEqual(((await self.ask("/health", method="GET")).statuses, early.statuses), ([503], []))
            await self.command(command)
            await self.command("open")
            self.assertEqual((await self.ask("/health", method="GET")).statuses + early.statuses, [status, status])

    async def test_the_list_of_models_waits_for_the_adapters_of_a_start_but_not_for_a_switch(self):
        for command, status in ("open", 200), ("refuse", 503):
            self.gate = Gate(self.engine)
            early = await self.ask("/v1/models", method="GET")
            self.assertEqual(early.statuses, [])
            await self.command(command)
            await self.switch()
            self.assertEqual(early.statuses + (await self.ask("/v1/models", method="GET")).statuses, [status, status])

    async def test_without_a_key_the_development_routes_serve_only_programs_on_this_machine(self):
        for status, caller in (
            (200, LOCAL),
            (200, {"client": ("::1", 1)}),
            (200, {"client": ("::ffff:127.0.0.1", 1), "server": ("::ffff:127.0.0.2", 8000)}),
            (200, {**REMOTE, "client": ("192.0.2.1", 1)}),
            (200, {"client": None, "server": ("/run/vllm.sock", None)}),
            (401, REMOTE),
            (401, {**REMOTE, "headers": [(b"authorization", b"Bearer ")]}),
            (401, {"client": None}),
            (401, {"headers": [(b"x-forwarded-for", b"127.0.0.1")]}),
            (401, {"headers": [(b"origin", b"https://example.com")]}),
        ):
            for path, method in ("/collective_rpc", "POST"), ("/root/sleep/", "POST"), ("/server_info", "GET"):
                self.assertEqual((await self.ask(path, method=method, **caller)).statuses, [status], (path, caller))
            self.assertEqual((await self.ask(**caller)).statuses, [200], caller)

    async def test_with_a_key_the_development_routes_serve_its_holders_on_any_machine(self):
        self.gate.api_keys = [b"one", b"two"]
        for caller in LOCAL, REMOTE:
            for status, header in (200, b"Bearer two"), (401, b"Bearer three"), (401, b""):
                self.assertEqual((await self.ask("/sleep", headers=[(b"authorization", header)], **caller)).statuses, [status])


unittest.main()
