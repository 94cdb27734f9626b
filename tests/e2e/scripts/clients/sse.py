"""Shared by the tests of encryption: the kinds of encryption as arguments of boto3, and ways to write and check an object of each kind."""

import base64
import hashlib
import json
import os
from dataclasses import dataclass, field
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

KIB, MIB = 1 << 10, 1 << 20
# The units in which a cell of the blueprint `dev` stores a body.
INLINE, BLOCK, CHUNK = 16 * KIB, 64 * KIB, 512 * KIB
# The smallest part that is not aligned to any of them.
PART = 5 * MIB + 1
SSE = "x-amz-server-side-encryption"
STATED = ["ServerSideEncryption", "SSEKMSKeyId", "SSECustomerAlgorithm", "SSECustomerKeyMD5"]
# A second try would hide a failure.
CONFIG = Config(signature_version="s3v4", retries={"total_max_attempts": 1})


def connect(service, key=None, secret=None, endpoint=None):
    return boto3.client(service, endpoint_url=endpoint, aws_access_key_id=key, aws_secret_access_key=secret, config=CONFIG)


def equal(found, expected, what=""):
    assert found == expected, f"{what}: expected {expected!r:.300}, found {found!r:.300}"


def has(answer, what="", **expected):
    """Checks some fields of an answer. `None` stands for a missing one."""
    equal({name: answer.get(name) for name in expected}, expected, what)


def refusal(call, *positional, **arguments):
    """The status and the code with which a call fails, or `None`."""
    try:
        call(*positional, **arguments)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]


def b64(data):
    return base64.b64encode(data).decode()


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def fetch(method, url, body=None, headers=None):
    """The status, headers and body of the answer to a request that is sent as it is."""
    try:
        with urlopen(Request(url, body, headers or {}, method=method)) as answer:
            return answer.status, answer.headers, answer.read()
    except HTTPError as error:
        return error.status, error.headers, error.read()


def customer_headers(key, prefix=SSE):
    values = {"algorithm": "AES256", "key": b64(key), "key-md5": b64(hashlib.md5(key).digest())}
    return {f"{prefix}-customer-{name}": value for name, value in values.items()}


@dataclass
class Kind:
    """A kind of encryption."""

    name: str
    # The arguments of a call that makes an object, and the same as headers.
    write: dict
    headers: dict
    # The fields of answers that state it.
    stated: dict
    # The arguments of every later call, and those of a copy from such an object.
    read: dict = field(default_factory=dict)
    source: dict = field(default_factory=dict)

    def check(self, answer, what):
        has(answer, f"{what} with {self.name}", **(dict.fromkeys(STATED) | self.stated))


UNSTATED = Kind("no header", {}, {}, {"ServerSideEncryption": "AES256"})
SSE_S3 = Kind("SSE-S3", {"ServerSideEncryption": "AES256"}, {SSE: "AES256"}, UNSTATED.stated)


def sse_kms(arn, named=None):
    """SSE-KMS with the key that has this ARN. Requests name it as `named`, or not at all."""
    write, headers = {"ServerSideEncryption": "aws:kms"}, {SSE: "aws:kms"}
    if named:
        write["SSEKMSKeyId"] = headers[f"{SSE}-aws-kms-key-id"] = named
    return Kind("SSE-KMS" if named else "managed key", write, headers, {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": arn})


def sse_c(key=None):
    key = key or os.urandom(32)
    own, headers = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": key}, customer_headers(key)
    stated = {"SSECustomerAlgorithm": "AES256", "SSECustomerKeyMD5": headers[f"{SSE}-customer-key-md5"]}
    # boto3 encodes the key for most calls only, and for none if it is given the MD5.
    read = stated | {"SSECustomerKey": b64(key)}
    return Kind("SSE-C", own, headers, stated, read, {f"CopySource{name}": value for name, value in own.items()})


class Bucket:
    """A bucket as one client sees it. Each method checks that the answers state the kind of encryption."""

    def __init__(self, s3, name):
        self.s3, self.name = s3, name

    @classmethod
    def create(cls, s3, name, allows_sse_c=True):
        s3.create_bucket(Bucket=name)
        bucket = cls(s3, name)
        if allows_sse_c:
            bucket.configure(BlockedEncryptionTypes={"EncryptionType": ["NONE"]})
        return bucket

    def at(self, key):
        return {"Bucket": self.name, "Key": key}

    def configure(self, **rule):
        self.s3.put_bucket_encryption(Bucket=self.name, ServerSideEncryptionConfiguration={"Rules": [rule]})

    def put(self, key, body, kind, **more):
        answer = self.s3.put_object(**self.at(key), Body=body, **kind.write, **more)
        kind.check(answer, f"PUT of {key}")
        return answer

    def expect(self, key, body, kind, **more):
        """Reads an object, or a piece of it, that must have this body."""
        answer = self.s3.get_object(**self.at(key), **kind.read, **more)
        kind.check(answer, f"GET of {key}")
        equal(answer["ContentLength"], len(body), f"the length of {key} {more}")
        assert answer["Body"].read() == body, f"{key} {more} with {kind.name} has other bytes"
        return answer

    def copy(self, key, kind, source, source_kind):
        answer = self.s3.copy_object(**self.at(key), CopySource=source, **kind.write, **source_kind.source)
        kind.check(answer, f"the copy to {key}")
        return answer

    def begin(self, key, kind, **more):
        """Begins an upload. Returns the arguments of its later calls."""
        answer = self.s3.create_multipart_upload(**self.at(key), **kind.write, **more)
        kind.check(answer, f"the upload of {key}")
        return self.at(key) | kind.read | {"UploadId": answer["UploadId"]}

    def send_parts(self, upload, bodies, kind):
        """Returns the ETags of the parts."""
        answers = [self.s3.upload_part(**upload, PartNumber=number, Body=body) for number, body in enumerate(bodies, 1)]
        for answer in answers:
            kind.check(answer, f"a part of {upload['Key']}")
        return [answer["ETag"] for answer in answers]

    def copy_parts(self, upload, kind, source, source_kind, ranges):
        """Copies each range, from its first byte to before its end, as a part. Returns the ETags."""
        etags = []
        for number, (first, end) in enumerate(ranges, 1):
            piece = {"CopySource": source, "CopySourceRange": f"bytes={first}-{end - 1}", **source_kind.source}
            answer = self.s3.upload_part_copy(**upload, PartNumber=number, **piece)
            kind.check(answer, f"a copied part of {upload['Key']}")
            etags.append(answer["CopyPartResult"]["ETag"])
        return etags

    def complete(self, upload, etags):
        parts = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
        return self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    def put_in_parts(self, key, bodies, kind):
        upload = self.begin(key, kind)
        return self.complete(upload, self.send_parts(upload, bodies, kind))

    def post(self, key, body, fields):
        """Uploads by a form. Returns the status and the headers of the answer."""
        conditions = [{name: value} for name, value in fields.items()]
        form = self.s3.generate_presigned_post(self.name, key, Fields=dict(fields), Conditions=conditions)
        boundary = os.urandom(16).hex()
        begin = f"--{boundary}\r\nContent-Disposition: form-data; name="
        text = "".join(f'{begin}"{name}"\r\n\r\n{value}\r\n' for name, value in form["fields"].items())
        sent = f'{text}{begin}"file"; filename="a"\r\n\r\n'.encode() + body + f"\r\n--{boundary}--\r\n".encode()
        return fetch("POST", form["url"], sent, {"content-type": f"multipart/form-data; boundary={boundary}"})[:2]


def own_key(kms, **more):
    """SSE-KMS with a new key, which requests name by its ARN."""
    arn = kms.create_key(**more)["KeyMetadata"]["Arn"]
    return sse_kms(arn, arn)


def managed_key(bucket):
    """SSE-KMS with the account's managed key, whose ARN only a first write tells."""
    answer = bucket.s3.put_object(**bucket.at("first"), ServerSideEncryption="aws:kms")
    bucket.s3.delete_object(**bucket.at("first"))
    assert answer["SSEKMSKeyId"].startswith("arn:aws:kms:"), answer
    return sse_kms(answer["SSEKMSKeyId"])


def all_kinds(bucket, kms):
    return [UNSTATED, SSE_S3, managed_key(bucket), own_key(kms), sse_c()]
