"""A second implementation of docs/reference/archive-protocol.md, which pins the wire format."""

import base64
import hashlib
import io
import re
import struct
from typing import NamedTuple

from support.dedup import request
from support.fleet import wait


class Piece(NamedTuple):
    offset: int
    length: int
    fingerprint: bytes


class Refused(Exception):
    """An S3 error, as `CODE: MESSAGE`."""


def number(value):
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + number(value >> 7)


def sized(value):
    value = value.encode() if isinstance(value, str) else value
    return number(len(value)) + value


def listed(items):
    return number(len(items)) + b"".join(items)


def frame(message):
    return struct.pack(">BII", 0, len(message), len(message)) + message


def compressed(start, blocks, stated):
    """A Zstandard frame with `start`, and then `blocks` times 100,000 x's."""
    payload = b"\x28\xb5\x2f\xfd\x00\x38" + (len(start) << 3).to_bytes(3, "little") + start
    payload += b"".join((100_000 << 3 | 2 | (at == blocks - 1)).to_bytes(3, "little") + b"x" for at in range(blocks))
    return struct.pack(">BII", 1, len(payload), stated) + payload


class Reader(io.BytesIO):
    def number(self):
        byte = self.read(1)[0]
        return byte if byte < 128 else byte & 127 | self.number() << 7

    def sized(self):
        return self.read(self.number())

    def text(self):
        return self.sized().decode()

    def listed(self, item):
        return [item() for _ in range(self.number())]

    def pieces(self):
        return self.listed(lambda: Piece(self.number(), self.number(), self.read(16)))

    def outcomes(self, item):
        """Returns each item's value or error code."""
        return self.listed(lambda: (self.number(), self.text(), self.text())[1] if self.number() else item())


def send(account, method, path, body=b"", headers=None):
    """Like an SDK, repeats the request while the cell is unavailable."""
    response = wait(
        "the cell", lambda: (response := request(account, method, path, body, headers)).status != 503 and response
    )
    if response.status != 200:
        raise Refused(": ".join(re.findall("<(?:Code|Message)>(.*?)<", response.body.decode())))
    return response


def call(account, path, message=None, headers=None):
    body = (
        send(account, "GET", path) if message is None else send(account, "POST", path, frame(message), headers)
    ).body
    assert body == frame(body[9:]), body[:100]
    return Reader(body[9:])


def list_pieces(account, name):
    """Returns all pages."""
    pages, offset = [], 0
    while offset is not None:
        reader = call(account, f"/{name}?bulkhead-pieces&offset={offset}")
        reader.read(32)
        reader.text()
        pages.append(reader.pieces())
        offset = reader.number() if reader.number() else None
    return pages


def get_filter(account, bucket):
    """Returns the fingerprint key, and a function that tests a piece."""
    reader = call(account, f"/{bucket}?bulkhead-filter")
    key, bits = reader.read(32), reader.sized()

    def passes(piece):
        a, b = struct.unpack_from(">II", piece.fingerprint)
        return all(int.from_bytes(bits, "little") >> (a + i * (b | 1)) % (8 * len(bits)) & 1 for i in range(8))

    return key, passes


def find(account, bucket, pieces):
    reader = call(account, f"/{bucket}?bulkhead-find", listed([piece.fingerprint for piece in pieces]))
    return dict(reader.listed(lambda: (f"{reader.text()}/{reader.text()}", reader.pieces())))


def literal(data):
    return frame(b"\0" + sized(data))


def zeros(length):
    return frame(b"\1" + number(length))


def reference(name, pieces):
    source = b"".join(map(sized, name.split("/", 1)))
    return frame(
        b"\2"
        + source
        + number(pieces[0].offset)
        + listed([number(piece.length) + piece.fingerprint for piece in pieces])
    )


def md5_header(data):
    return {"Content-MD5": base64.b64encode(hashlib.md5(data).digest()).decode()}


def delta(account, name, steps, decoded, query="", headers=None):
    path = f"/{name}?bulkhead-delta={len(decoded)}{query}"
    return send(account, "PUT", path, steps, md5_header(decoded) | (headers or {})).headers["ETag"].strip('"')


def put_message(objects):
    return listed([sized(key) + sized(data) for key, data in objects.items()])


def each(keys, attempt):
    """Returns the outcome of each key, and repeats the items that a busy cell refuses."""
    outcomes = dict.fromkeys(keys, "SlowDown")

    def left():
        return [key for key, outcome in outcomes.items() if outcome in ("SlowDown", "ServiceUnavailable")]

    wait("all items", lambda: outcomes.update(zip(left(), attempt(left()), strict=True)) or not left())
    return list(outcomes.values())


def put(account, bucket, objects, headers=None):
    def attempt(keys):
        reader = call(account, f"/{bucket}?bulkhead-put", put_message({key: objects[key] for key in keys}), headers)
        return reader.outcomes(reader.text)

    return each(objects, attempt)


def get(account, bucket, keys):
    def attempt(keys):
        reader = call(account, f"/{bucket}?bulkhead-get", listed([sized(key) for key in keys]))
        return reader.outcomes(lambda: (reader.text(), reader.sized()))

    return each(keys, attempt)


def copy(account, bucket, source, to, etags, headers=None):
    """Returns None if the objects were copied."""
    digest = hashlib.sha256("".join(f"{etag}\n" for etag in etags.values()).encode()).digest()
    reader = call(
        account,
        f"/{bucket}?bulkhead-copy",
        sized(source) + sized(to) + listed([sized(name) for name in etags]) + digest,
        headers,
    )
    return reader.outcomes(reader.text) if reader.number() else None
