"""Uploads with a signature on each chunk, which boto3 cannot send."""

import base64
import hashlib
import hmac
import zlib
from datetime import UTC, datetime

CHUNK_BYTES = 64 << 10
CHECKSUM = "x-amz-checksum-crc32"


def sha256(data):
    return hashlib.sha256(data).hexdigest()


class ChunkedUpload:
    """The `path`, `headers` and `body` of a PutObject request. Every header is signed."""

    def __init__(self, account, path, data, trailer=False, content_length=True):
        self.path = path
        self.date = f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
        self.scope = f"{self.date[:8]}/us-east-1/s3/aws4_request"
        self.credential = f"{account.key['access_key_id']}/{self.scope}"
        self.key = f"AWS4{account.key['secret_access_key']}".encode()
        for part in self.scope.split("/"):
            self.key = hmac.digest(self.key, part.encode(), "sha256")

        self.headers = {
            "host": account.fleet.s3_address,
            "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" + "-TRAILER" * trailer,
            "x-amz-date": self.date,
            "x-amz-decoded-content-length": str(len(data)),
        }
        if trailer:
            self.headers["x-amz-trailer"] = CHECKSUM
        if content_length:
            self.headers["content-length"] = str(len(self.encode(data, trailer, "")))

        names = sorted(self.headers)
        lines = [f"{name}:{self.headers[name]}" for name in names]
        request = "\n".join(["PUT", path, "", *lines, "", ";".join(names), self.headers["x-amz-content-sha256"]])
        signature = self.sign("", sha256(request.encode()))
        fields = f"Credential={self.credential}, SignedHeaders={';'.join(names)}, Signature={signature}"
        self.headers["authorization"] = f"AWS4-HMAC-SHA256 {fields}"
        self.body = self.encode(data, trailer, signature)

    def sign(self, kind, *lines):
        text = "\n".join([f"AWS4-HMAC-SHA256{kind}", self.date, self.scope, *lines])
        return hmac.digest(self.key, text.encode(), "sha256").hex()

    def encode(self, data, trailer, signature):
        parts = []
        for chunk in [data[start : start + CHUNK_BYTES] for start in range(0, len(data), CHUNK_BYTES)] + [b""]:
            signature = self.sign("-PAYLOAD", signature, sha256(b""), sha256(chunk))
            parts += [f"{len(chunk):x};chunk-signature={signature}\r\n".encode(), chunk and chunk + b"\r\n"]

        if trailer:
            line = f"{CHECKSUM}:{base64.b64encode(zlib.crc32(data).to_bytes(4)).decode()}"
            signature = self.sign("-TRAILER", signature, sha256(f"{line}\n".encode()))
            parts.append(f"{line}\r\nx-amz-trailer-signature:{signature}\r\n".encode())
        return b"".join([*parts, b"\r\n"])
