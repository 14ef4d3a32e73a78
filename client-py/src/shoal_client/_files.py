"""Files, stored as chunks in ordinary keys.

A file has one key for each chunk, and one for its *manifest*, which lists their hashes. Source:
docs/formats/files.md. Invariants: a manifest is written after its chunks, and deleted before them,
so a reader that finds it finds a whole file. Each request can be repeated. The *stem* begins all
keys of a file. Its id is the stem and a digest.
"""

from __future__ import annotations

import io
import re
import secrets
from base64 import b64decode
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from hashlib import sha256
from typing import IO, Any, Generic, TypeVar

from ._binding import generator, method
from ._calls import Call, Step
from ._cluster.cluster import Cluster
from ._cluster.failure import MALFORMED
from ._cluster.request import BINARY, Request
from ._data import Address, Json, check_integer, encode_json
from ._errors import ShoalError
from ._pages import Page, Pages
from ._window import Window

T = TypeVar("T")

CHUNK_BYTES = 256 * 1024
FILE_BYTES_MAX = 4096 * CHUNK_BYTES
KEY = re.compile("(?P<stem>[^~]*[0-9a-f]{32})(~(?P<upload>[0-9a-f]{20})~[0-9a-f]{4})?")
#: The ages in days at which an upload may be committed, and at which a sweep spares it. The second
#: range is much wider, so a sweep never deletes chunks that are about to be committed.
COMMIT_DAYS, SPARED_DAYS = (-0.5, 3), (-1, 7)
#: A node reads the values also for a listing of keys, so a long page would read the chunks that a
#: walk wants to skip.
WALK_KEYS = 16


@dataclass(frozen=True)
class FileInfo:
    """A stored file. `size` is in bytes. `name` and `type` are as the uploader gave them: do not
    trust them.
    """

    id: str
    name: str
    type: str
    size: int


class FileMethods:
    """A malformed id raises `bad_request`, and a key with other content `wrong_type`. The client's
    `timeout` applies to each request.
    """

    _awaits = False

    def __init__(
        self, cluster: Cluster, run: Callable[[Call[Any]], Any], path: Address | str
    ) -> None:
        self._keys, self._run = FileKeys(cluster, path), run

    @method
    def put(
        self,
        data: bytes | bytearray | memoryview | IO[bytes],
        *,
        name: str = "",
        type: str = BINARY,
        prefix: str = "",
    ) -> Call[FileInfo]:
        """Stores a new file, with a few chunks of 256 KiB in memory at a time. Its id begins with
        `prefix`.

        Raises `limit` above 1 GiB, and `bad_request` in a keyspace that cannot hold files. After an
        error it tries to delete what it has sent.
        """
        if not (_is_text(name, 1024) and _is_text(type, 256)):
            raise ShoalError(
                "bad_request", "`name` must be a text of at most 1,024 bytes, and `type` one of 256"
            )
        _check_size(_known_size(data))
        source = io.BytesIO(data) if isinstance(data, (bytes, bytearray, memoryview)) else data
        keys, stem, size = self._keys, _checked_prefix(prefix) + secrets.token_hex(16), 0
        # In a thread, the source can be a slow upload, which must not keep out the other calls.
        if self._awaits or source is not data:
            yield from keys.cluster.file_places.take()
        upload = f"{(yield from keys.now_ms()):012x}{secrets.token_hex(4)}"
        hashes: list[str] = []
        writes: Window[None] = Window(keys.cluster.timeout)
        try:
            while chunk := _read_chunk(source):
                size += len(chunk)
                _check_size(size)
                yield from writes.make_room()
                yield from writes.add(keys.create(f"{stem}~{upload}~{len(hashes):04x}", chunk))
                hashes.append(sha256(chunk).hexdigest())
            yield from writes.finish()

            # A sweep or a delete may have removed chunks, and may yet remove those of an old
            # upload.
            stored = yield from keys.chunk_keys(f"{stem}~{upload}~")
            if len(stored) < len(hashes) or not _is_aged(
                upload, (yield from keys.now_ms()), COMMIT_DAYS
            ):
                raise ShoalError(
                    "incomplete", "the upload has lost chunks, or has taken over 3 days"
                )
            manifest = {
                "file": 1,
                "name": name,
                "type": type,
                "size": size,
                "chunk_bytes": CHUNK_BYTES,
                "upload": upload,
                "sha256": hashes,
            }
            yield from keys.create(stem, manifest)
        except Exception:
            # A chunk that is still on its way would be stored after the delete.
            yield from writes.discard()
            # A sweep deletes the chunks that this leaves.
            with suppress(ShoalError):
                yield from keys.delete(stem)
            raise
        return _info(stem, manifest)

    @method
    def get(self, id: str, *, start: int = 0, end: int | None = None) -> Call[bytes]:
        """Returns the content of a file. Raises `not_found`, or `incomplete` if a chunk is missing
        or wrong.

        With `start` or `end` it returns `content[start:end]`, and reads only the chunks that have
        those bytes. A negative offset, or a `start` after the `end`, raises `bad_request`.
        """
        yield from self._keys.cluster.file_places.take()
        chunks = Items(self._keys.chunks(id, start, end), bytes)
        content = io.BytesIO()
        while chunks.has_more:
            content.writelines((yield from chunks.next()).rows)
        return content.getvalue()

    @generator
    def stream(self, id: str, *, start: int = 0, end: int | None = None) -> Items[bytes]:
        """Yields the verified chunks in order, cut to the bytes from `start` up to `end`. Raises as
        `get` does, possibly after some chunks.
        """
        return Items(self._keys.chunks(id, start, end), bytes)

    @method
    def info(self, id: str) -> Call[FileInfo | None]:
        """Describes a file; `None` if it is deleted, or its upload has not finished."""
        manifest = yield from self._keys.manifest(id)
        return _info(_stem(id), manifest) if manifest else None

    @generator
    def list(self, *, prefix: str = "") -> Items[FileInfo]:
        """Yields the files in the order of their ids, with one request for each."""

        def visit(run: Run) -> Generator[Step | FileInfo, Any, None]:
            if run.has_manifest and _is_manifest(value := (yield from self._keys.read(run.stem))):
                yield _info(run.stem, value)

        return Items(self._keys.walk(prefix, None, visit), FileInfo)

    @method
    def delete(self, id: str) -> Call[None]:
        """Deletes a file, if it exists. Repeat it after an error.

        Raises `wrong_type`, and deletes nothing, if the id does not fit the stored file.
        """
        yield from self._keys.cluster.file_places.take()
        # A mistyped id can have the stem of another file.
        yield from self._keys.manifest(id)
        yield from self._keys.delete(_stem(id))

    @method
    def sweep(self, *, prefix: str = "") -> Call[int]:
        """Deletes the chunks that belong to no file and are over 7 days old, and returns their
        number. It needs all regions.

        Call it daily, because an interrupted upload or delete leaves such chunks behind. An empty
        `prefix` covers all files.
        """
        now_ms, count = (yield from self._keys.now_ms()), 0

        def visit(run: Run) -> Call[None]:
            nonlocal count
            old = {upload for upload in run.uploads if not _is_aged(upload, now_ms, SPARED_DAYS)}
            # The usual file has the chunks of one upload, and needs no read.
            if not old or run.has_manifest and len(run.uploads) == 1:
                return
            # A manifest that this client cannot read may be of a later format.
            if (value := (yield from self._keys.read(run.stem, "each"))) is None or _is_manifest(
                value
            ):
                for upload in old - {value and value["upload"]}:
                    count += yield from self._keys.delete_chunks(f"{run.stem}~{upload}~")

        yield from self._keys.walk(prefix, "each", visit)
        return count


class Files(FileMethods):
    """The files of one collection, from `Client.files`."""


class AsyncFiles(FileMethods):
    """The same for asyncio. `put` reads its source in the event loop. If it is cancelled, its
    chunks stay until a `sweep`.
    """

    _awaits = True


@dataclass
class Run:
    """Consecutive keys with one stem."""

    stem: str
    has_manifest: bool
    uploads: set[str] = field(default_factory=set)


class Items(Generic[T]):
    """Makes pages of a call that yields items of the type `kind` between its steps."""

    def __init__(self, call: Generator[Any, Any, None], kind: type[T]) -> None:
        self.call, self.kind, self.has_more = call, kind, True

    def next(self) -> Call[Page[T]]:
        """Performs the steps up to the next item."""
        result = None
        with suppress(StopIteration):
            while not isinstance(step := self.call.send(result), self.kind):
                result = yield step
            return Page([step], None, True, None, 0)
        self.has_more = False
        return Page([], None, True, None, 0)


class FileKeys:
    """The requests for the keys of one collection."""

    def __init__(self, cluster: Cluster, path: Address | str) -> None:
        self.cluster, self.path = (
            cluster,
            Address.path_of(Address(*path.split("/", 1)) if isinstance(path, str) else path),
        )
        if self.path.count("/") != 1:
            raise ShoalError(
                "bad_request", f"invalid path {path!r}: files are stored in KEYSPACE/COLLECTION"
            )

    def now_ms(self) -> Call[int]:
        """Checks that the keyspace can hold files, and returns the time of a node."""

        def read(settings: Json) -> tuple[bool, int]:
            n = settings["n"]
            replies = sum(
                n // 2 + 1 if settings[name] == "majority" else settings[name] for name in "rw"
            )
            is_lasting = not settings.get("ttl") and not settings.get("ttl_max")
            fits = (
                settings.get("conflict") in ("lww", "delete_wins")
                and settings["layout"] == "collection"
                and is_lasting
                and replies > n
            )
            return fits, int(parsedate_to_datetime(settings["date"]).timestamp() * 1000)

        name = self.path.split("/")[0]
        fits, now_ms = yield from self.cluster.request(
            Request("GET", f"keyspaces/{name}", wants_date=True), self.cluster.deadline(), read
        )
        if not fits:
            raise ShoalError(
                "bad_request",
                f"the keyspace {name} cannot hold files: it needs lww or delete_wins, collections, r + w > n, and no ttl",
            )
        return now_ms

    def create(self, key: str, value: bytes | Json) -> Call[None]:
        """Writes a chunk or a manifest."""
        body, content_type = (
            (value, BINARY)
            if isinstance(value, bytes)
            else (encode_json(value), "application/json")
        )
        try:
            yield from self._send(
                "PUT", key, {"quorum": "strict"}, body=body, headers={"Content-Type": content_type}
            )
        except ShoalError as error:
            # A user with only the right `create` may not overwrite a key. So the repetition of a
            # put whose response was lost is forbidden, although the key has the wanted content.
            if error.code != "forbidden" or (yield from self.read(key)) != value:
                raise

    def read(self, key: str, level: str | None = None) -> Call[Any]:
        """Returns the JSON or the bytes of a register, no bytes for other content, and `None` for
        an absent key.
        """
        headers = self.cluster.regions.own_write(self._address(key), "Shoal-Context")
        headers["Accept"] = BINARY
        record = yield from self._send("GET", key, {"level": level}, headers=headers)
        if "bytes" in record:
            return record["bytes"]
        value = record.get("values", [{}])[0]
        return (
            None
            if record.get("code") == "not_found"
            else value.get("json") or b64decode(value.get("base64", ""))
        )

    def manifest(self, id: str) -> Call[Json | None]:
        """Returns the checked manifest of a file, if it has one."""
        stem = _stem(id)
        # Each call on a stored file begins with this read.
        ticket = yield from self.cluster.admission.admit((self.path,), ())
        try:
            value: Json | None = yield from self.read(stem)
        finally:
            ticket.release()
        if value is not None and not (_is_manifest(value) and _info(stem, value).id == id):
            raise ShoalError(
                "wrong_type",
                f"the id {id} is wrong, or other content has taken the place of its file",
            )
        return value

    def chunks(self, id: str, start: int, end: int | None) -> Generator[Step | bytes, Any, None]:
        """Yields the bytes from `start` up to `end` between its steps, with one piece for each
        chunk that has some of them.
        """
        _check_range(start, end)
        if not (manifest := (yield from self.manifest(id))):
            raise ShoalError(
                "not_found", f"the file {id} is deleted, or its upload has not finished"
            )

        stop = manifest["size"] if end is None else min(end, manifest["size"])
        if start >= stop:
            return

        reads: Window[bytes] = Window(self.cluster.timeout)
        for index in range(start // CHUNK_BYTES, (stop - 1) // CHUNK_BYTES + 1):
            while not reads.has_room:
                yield (yield from reads.take())
            yield from reads.add(self._piece(id, manifest, index, range(start, stop)))
        while not reads.is_empty:
            yield (yield from reads.take())

    def delete(self, stem: str) -> Call[None]:
        """Deletes the manifest, and then the chunks of all uploads."""
        yield from self._send("DELETE", stem, {"quorum": "strict"})
        yield from self.delete_chunks(f"{stem}~")

    def delete_chunks(self, prefix: str) -> Call[int]:
        """Deletes the chunks with a prefix, and returns their number."""
        keys = yield from self.chunk_keys(prefix)
        deletes: Window[Json] = Window(self.cluster.timeout)
        for key in keys:
            yield from deletes.make_room()
            yield from deletes.add(self._send("DELETE", key, {"quorum": "strict"}))
        yield from deletes.finish()
        return len(keys)

    def chunk_keys(self, prefix: str) -> Call[list[str]]:
        """Lists the chunks with a prefix."""
        pages = self._listing({"prefix": prefix})
        pages.is_admitted = True
        keys: list[str] = []
        while pages.has_more:
            keys += [key[0] for key in (yield from pages.next()).rows if key]
        return keys

    def walk(
        self, prefix: str, level: str | None, visit: Callable[[Run], Generator[T, Any, None]]
    ) -> Generator[Step | T, Any, None]:
        """Visits each run of keys, and skips from one upload to the next."""
        options = {"prefix": _checked_prefix(prefix), "level": level}
        pages = self._listing(options)
        run: Run | None = None
        while pages.has_more:
            keys = (yield from pages.next(WALK_KEYS)).rows
            for key in filter(None, keys):
                if run and run.stem != key["stem"]:
                    yield from visit(run)
                if not run or run.stem != key["stem"]:
                    run = Run(key["stem"], not key["upload"])
                if key["upload"]:
                    run.uploads.add(key["upload"])
            # Skip the other chunks of this upload: `~` sorts after all hex digits.
            if pages.has_more and keys and (last := keys[-1]) and last["upload"]:
                pages = self._listing({**options, "from": f"{last['stem']}~{last['upload']}~~"})
                pages.is_admitted = True
        if run:
            yield from visit(run)

    def _piece(self, id: str, manifest: Json, index: int, wanted: range) -> Call[bytes]:
        """Returns the wanted bytes of a chunk, which agrees with the manifest."""
        chunk: bytes = yield from self.read(f"{_stem(id)}~{manifest['upload']}~{index:04x}")
        is_whole = isinstance(chunk, bytes) and len(chunk) == min(
            CHUNK_BYTES, manifest["size"] - index * CHUNK_BYTES
        )
        if not is_whole or sha256(chunk).hexdigest() != manifest["sha256"][index]:
            raise ShoalError("incomplete", f"chunk {index} of the file {id} is missing or wrong")

        # A hash covers a whole chunk, so the first and the last one are cut only after their check.
        chunk_start = index * CHUNK_BYTES
        return chunk[max(wanted.start - chunk_start, 0) : wanted.stop - chunk_start]

    def _listing(self, options: Json) -> Pages[re.Match[str] | None]:
        def request(paging: Json) -> Request:
            return Request("GET", f"data/{self.path}/", {"keys": True, **options, **paging})

        return Pages(
            self.cluster, request, lambda row: KEY.fullmatch(str(row.get("key"))), None, None
        )

    def _address(self, key: str) -> str:
        return f"{self.path}/{Address.path_of(Address(key))}"

    def _send(self, verb: str, key: str, parameters: Json, **content: Any) -> Call[Json]:
        # These writes are idempotent, so they are repeated as freely as reads.
        request = Request(
            verb, f"data/{self._address(key)}", parameters, may_hedge=verb == "GET", **content
        )
        response: Json = yield from self.cluster.request(request, self.cluster.deadline(), dict)
        self.cluster.file_places.note_served()
        return response


def _check_size(size: int) -> None:
    if size > FILE_BYTES_MAX:
        raise ShoalError("limit", "limit `file` exceeded: a file can have at most 1 GiB")


def _known_size(data: bytes | bytearray | memoryview | IO[bytes]) -> int:
    """Returns how many bytes are left to read; 0 if only reading would tell."""
    if isinstance(data, (bytes, bytearray, memoryview)):
        return memoryview(data).nbytes
    # Other sources can seek by reading, as a compressed file does.
    if isinstance(getattr(data, "raw", data), (io.FileIO, io.BytesIO)) and data.seekable():
        position = data.tell()
        end = data.seek(0, io.SEEK_END)
        data.seek(position)
        return end - position
    return 0


def _read_chunk(source: IO[bytes]) -> bytes:
    """Reads until a chunk is full or the source ends. A pipe can return fewer bytes than were asked
    for.
    """
    chunk = b""
    while len(chunk) < CHUNK_BYTES:
        piece = source.read(CHUNK_BYTES - len(chunk)) if hasattr(source, "read") else None
        if not isinstance(piece, bytes):
            raise ShoalError(
                "bad_request", "a file is made of bytes, or of a file that is open in binary mode"
            )
        if not piece:
            break
        chunk += piece
    return chunk


def _check_range(start: int, end: int | None) -> None:
    """Raises `bad_request` unless these are offsets in ascending order."""
    check_integer("start", start)
    if start < 0:
        raise ShoalError("bad_request", f"invalid start {start}: it must be at least 0")
    if end is None:
        return

    check_integer("end", end)
    if start > end:
        raise ShoalError("bad_request", f"invalid range: start {start} is after end {end}")


def _is_manifest(value: Any) -> bool:
    with suppress(*MALFORMED):
        size, hashes = value["size"], value["sha256"]
        is_described = (
            value["file"] == 1 and _is_text(value["name"], 1024) and _is_text(value["type"], 256)
        )
        is_sized = (
            type(size) is int
            and 0 <= size <= FILE_BYTES_MAX
            and value["chunk_bytes"] == CHUNK_BYTES
        )
        is_hashed = isinstance(hashes, list) and all(
            re.fullmatch("[0-9a-f]{64}", one) for one in hashes
        )
        return bool(
            is_described
            and is_sized
            and is_hashed
            and len(hashes) == -(-size // CHUNK_BYTES)
            and re.fullmatch("[0-9a-f]{20}", value["upload"])
        )
    return False


def _info(stem: str, manifest: Json) -> FileInfo:
    def digest(text: str) -> str:
        return sha256(text.encode()).hexdigest()

    name, type, size = manifest["name"], manifest["type"], manifest["size"]
    return FileInfo(
        stem + digest(" ".join([str(size), digest(name), digest(type), *manifest["sha256"]])),
        name,
        type,
        size,
    )


def _is_aged(upload: str, now_ms: int, days: tuple[float, float]) -> bool:
    return days[0] <= (now_ms - int(upload[:12], 16)) / (24 * 3600 * 1000) <= days[1]


def _is_text(text: object, bytes_max: int) -> bool:
    return (
        isinstance(text, str)
        and not re.search(r"[\ud800-\udfff]", text)
        and len(text.encode()) <= bytes_max
    )


def _stem(id: str) -> str:
    if not isinstance(id, str) or not re.fullmatch("[^~]*[0-9a-f]{96}", id):
        raise ShoalError("bad_request", f"invalid file id {id!r}")
    return id[:-64]


def _checked_prefix(prefix: str) -> str:
    if not _is_text(prefix, 256) or "~" in prefix:
        raise ShoalError(
            "bad_request", "the prefix must be a text of at most 256 bytes, without `~`"
        )
    return prefix
