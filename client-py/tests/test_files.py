"""Tests of files against real nodes. The JavaScript client uses files.json, too: the `rows` that a
sweep keeps, the keys that are `swept`, and the ranges of a `ranged` file with their chunks.
"""

import asyncio
import io
import json
import os
import pathlib
import subprocess
import tempfile
import threading
import time
import unittest
from hashlib import sha256
from unittest import mock

import httpx
from cluster import ROOT, TIMEOUT, start
from scripted import through

from shoal_client import AsyncClient, Client, FileInfo, Files, ShoalError
from shoal_client._files import FileKeys
from shoal_client._window import CALLS_MAX, Window

CHUNK = 256 * 1024
CASES = json.loads(pathlib.Path(__file__).with_name("files.json").read_text())
COPY = """
import { Client } from './server.js';
const [url, token, id] = process.argv.slice(1);
const files = new Client(url, { token, timeoutMs: 300_000 }).files('files/shared');
console.log((await files.put(files.stream(id), { name: (await files.info(id)).name })).id);
"""


class Pipe(io.BytesIO):
    def read(self, size: int | None = None) -> bytes:
        if piece := super().read(min(size or 0, 100_000)):
            return piece
        raise BrokenPipeError


class Gate(httpx.HTTPTransport):
    """Holds the requests for the chunks after the first one until a full window of them is there.
    Refuses those for the chunk `refused`.
    """

    def __init__(self, refused: int | None = None) -> None:
        super().__init__()
        self.refused = refused
        self.barrier = threading.Barrier(CALLS_MAX, timeout=TIMEOUT)
        self.places = threading.BoundedSemaphore(CALLS_MAX)
        self.read_types: set[str] = set()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if "~" not in request.url.path or request.method == "DELETE":
            return super().handle_request(request)

        assert self.places.acquire(blocking=False), "too many chunks are in flight"
        try:
            index = int(request.url.path[-4:], 16)
            if 1 <= index <= CALLS_MAX:
                self.barrier.wait()
            if index == self.refused:
                headers = {"Content-Type": "application/problem+json"}
                return httpx.Response(400, headers=headers, json={"code": "limit", "detail": ""})
            response = super().handle_request(request)
            if request.method == "GET":
                self.read_types.add(response.headers["Content-Type"])
            return response
        finally:
            self.places.release()


class FilesTest(unittest.TestCase):
    shoal: Client
    token: str
    urls: list[str]

    @classmethod
    def setUpClass(cls) -> None:
        _, cls.token, cls.urls = start()
        cls.shoal = Client(cls.urls, token=cls.token, timeout=TIMEOUT)
        cls.addClassCleanup(cls.shoal.close)
        cls.shoal.create_keyspace("files", conflict="lww")

    def keys(self, path: str) -> list[object]:
        return [entry.key for entry in self.shoal.scan(path)]

    def test_files_of_all_sizes_are_read_as_written_and_leave_no_key(self) -> None:
        files = self.shoal.files("files/sizes")
        for data in map(
            os.urandom, [0, CHUNK, CHUNK + 1, *[10**8] * (os.environ.get("TEST_TIER") == "release")]
        ):
            info = files.put(io.BytesIO(data), prefix="a/b:")
            self.assertEqual(
                (files.get(info.id) == data, [*files.list(prefix="a/")], info.size),
                (True, [info], len(data)),
            )
            files.delete(info.id)
            self.assertRaisesRegex(ShoalError, "not_found", files.get, info.id)
        self.assertRaises(BrokenPipeError, files.put, Pipe(bytes(CHUNK + 1)))
        self.assertRaisesRegex(ShoalError, "bad_request", files.put, "text")
        self.assertEqual(self.keys("files/sizes"), [])

    def test_what_is_too_large_is_refused_before_it_is_uploaded(self) -> None:
        no_upload = mock.patch.object(FileKeys, "create", side_effect=AssertionError)
        with tempfile.TemporaryFile() as huge, no_upload:
            huge.truncate(5 << 30)
            with self.assertRaisesRegex(ShoalError, "limit `file`"):
                self.shoal.files("files/huge").put(huge)
            self.assertEqual(huge.tell(), 0)

        # A node would name the limit `frame`. The key takes its next write as usual.
        with self.assertRaisesRegex(ShoalError, "limit `value`"):
            self.shoal.put("files/huge/value", bytes(3 << 20))
        with self.assertRaisesRegex(ShoalError, "limit `value`"):
            self.shoal.patch("files/huge/value", {"text": "x" * (3 << 20)})
        self.shoal.patch("files/huge/value", {"text": "x"})
        self.assertEqual(self.keys("files/huge"), ["value"])

    def test_a_range_reads_only_its_chunks_and_verifies_all_their_bytes(self) -> None:
        files = self.shoal.files("files/ranged")
        data = os.urandom(CASES["ranged"]["size"])
        id = files.put(data).id

        for case in CASES["ranged"]["ranges"]:
            options = case["options"]
            expected = data[options.get("start") : options.get("end")]
            spy = mock.patch.object(FileKeys, "read", autospec=True, side_effect=FileKeys.read)
            with self.subTest(options), spy as read:
                self.assertEqual(files.get(id, **options), expected)
                self.assertEqual(b"".join(files.stream(id, **options)), expected)
                keys = [call.args[1] for call in read.call_args_list]
                chunks_read = [int(key[-4:], 16) for key in keys if "~" in key]
                self.assertCountEqual(chunks_read, 2 * case["chunks"])
        for options in CASES["ranged"]["invalid"]:
            self.assertRaisesRegex(ShoalError, "bad_request", files.get, id, **options)
            self.assertRaisesRegex(ShoalError, "bad_request", next, files.stream(id, **options))

        # Change the last byte of the file. A range before that byte fails only in the same chunk.
        last_chunk = data[2 * CHUNK : -1] + bytes([data[-1] ^ 1])
        self.shoal.put(f"files/ranged/{self.keys('files/ranged')[-1]}", last_chunk)
        with self.assertRaisesRegex(ShoalError, "incomplete"):
            files.get(id, start=2 * CHUNK, end=2 * CHUNK + 1)
        self.assertEqual(len(files.get(id, start=2 * CHUNK - 1, end=2 * CHUNK)), 1)

    def gated(self, gate: Gate, path: str) -> Files:
        # With so much time, each chunk counts as quick.
        shoal = through(gate, Client(self.urls, token=self.token, timeout=24 * 3600))
        self.addCleanup(shoal.close)
        return shoal.files(path)

    def test_a_few_chunks_move_at_once_and_as_bytes(self) -> None:
        gate = Gate()
        files = self.gated(gate, "files/together")
        data = os.urandom((CALLS_MAX + 2) * CHUNK + 1)
        self.assertTrue(files.get(files.put(data).id) == data)
        self.assertEqual(gate.read_types, {"application/octet-stream"})

    def test_an_upload_with_a_refused_chunk_takes_back_those_that_were_sent_beside_it(self) -> None:
        files = self.gated(Gate(refused=1), "files/refused")
        self.assertRaisesRegex(ShoalError, "limit", files.put, bytes((CALLS_MAX + 2) * CHUNK))
        self.assertEqual(self.keys("files/refused"), [])

    def test_chunks_that_take_much_of_the_timeout_move_one_at_a_time(self) -> None:
        keys = FileKeys(self.shoal._cluster, "files/slow")
        for timeout, has_room in [(0, False), (24 * 3600, True)]:
            window: Window[None] = Window(timeout)
            self.shoal._run(window.add(keys.create("a", b"a")))
            self.shoal._run(window.finish())
            self.shoal._run(window.add(keys.create("b", b"b")))
            self.assertEqual(window.has_room, has_room)
            self.shoal._run(window.finish())

    def test_an_expiring_keyspace_is_refused(self) -> None:
        self.shoal.create_keyspace("brief", conflict="lww", ttl=60)
        self.assertRaisesRegex(
            ShoalError, "cannot hold files", self.shoal.files("brief/a").put, b""
        )

    def test_javascript_and_asyncio_read_what_the_other_wrote(self) -> None:
        async def run() -> None:
            async with AsyncClient(self.urls, token=self.token, timeout=TIMEOUT) as shoal:
                files, data = shoal.files("files/shared"), os.urandom(CHUNK + 7)
                command = [
                    "node",
                    "--input-type=module",
                    "-e",
                    COPY,
                    self.urls[0],
                    self.token,
                    (await files.put(data, name="é")).id,
                ]
                id = subprocess.check_output(
                    command, cwd=ROOT / "client-wasm/npm/src", text=True
                ).strip()
                self.assertEqual(
                    [chunk async for chunk in files.stream(id)], [data[:CHUNK], data[CHUNK:]]
                )
                self.assertEqual(await files.get(id, start=1, end=3), data[1:3])
                self.assertEqual(
                    [piece async for piece in files.stream(id, start=CHUNK - 1, end=CHUNK + 1)],
                    [data[CHUNK - 1 : CHUNK], data[CHUNK : CHUNK + 1]],
                )
                self.assertEqual(
                    await files.info(id), FileInfo(id, "é", "application/octet-stream", len(data))
                )

        asyncio.run(run())

    def test_a_sweep_spares_files_and_a_reader_notices_a_wrong_chunk(self) -> None:
        files = self.shoal.files("files/swept")
        kept = {
            **CASES["rows"],
            f"{'f' * 32}~{int(time.time() - 6 * 86400) * 1000:012x}00000000~0000": "x",
        }
        swept = CASES["swept"] + [f"{0:032}~{0:020}~{index:04x}" for index in range(20)]
        for key, value in {**kept, **dict.fromkeys(swept, "x")}.items():
            self.shoal.put(
                f"files/swept/{key}", value.encode() if isinstance(value, str) else value
            )
        self.assertEqual((files.sweep(), self.keys("files/swept")), (len(swept), sorted(kept)))
        self.assertEqual([vars(info) for info in files.list()], CASES["files"])

        id, (stem, chunk, unknown, *_) = CASES["files"][0]["id"], kept
        self.assertRaisesRegex(ShoalError, "wrong_type", files.delete, stem + "0" * 64)
        self.assertIsNotNone(files.info(id))
        self.shoal.put(f"files/swept/{chunk}", b"abd")
        self.assertRaisesRegex(ShoalError, "incomplete", files.get, id)
        self.assertRaisesRegex(ShoalError, "wrong_type", files.get, unknown + "0" * 64)
        self.shoal.put(
            f"files/swept/{stem}", {**kept[stem], "sha256": [sha256(b"abd").hexdigest()]}
        )
        self.assertRaisesRegex(ShoalError, "wrong_type", files.get, id)
