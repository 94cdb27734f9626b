"""S3's answers to combinations of the headers of encryption. The requests are signed here, since boto3 would correct or refuse many of them."""

import os
import re
import sys

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest

from sse import SSE, SSE_S3, Bucket, b64, connect, customer_headers, fetch, managed_key, sse_c

s3, signer = connect("s3"), S3SigV4Auth(boto3.Session().get_credentials(), "s3", "us-east-1")
bucket, secret, other = Bucket.create(s3, "encryption-headers"), os.urandom(32), os.urandom(32)
kinds = {"s3": SSE_S3, "kms": managed_key(bucket), "own": sse_c(secret)}
for name, kind in kinds.items():
    bucket.put(name, b"body", kind)

AES, KMS = {SSE: "AES256"}, {SSE: "aws:kms"}
KEY_ID, CONTEXT = {f"{SSE}-aws-kms-key-id": "alias/aws/s3"}, {f"{SSE}-context": b64(b'{"a":"b"}')}
OWN, OTHER = customer_headers(secret), customer_headers(other)
ALGORITHM, KEY, MD5 = OWN
OWN_SOURCE, OTHER_SOURCE = (customer_headers(key, "x-amz-copy-source-server-side-encryption") for key in (secret, other))
OK, ARGUMENT, REQUEST = (200, None), (400, "InvalidArgument"), (400, "InvalidRequest")


def without(name):
    return {header: value for header, value in OWN.items() if header != name}


# For each call that makes an object.
WRITES = [
    ({}, OK),
    (AES, OK),
    (KMS, OK),
    (KMS | KEY_ID | CONTEXT, OK),
    (OWN, OK),
    ({SSE: "aes:kms"}, ARGUMENT),
    ({SSE: "aes256"}, ARGUMENT),
    (AES | KEY_ID, ARGUMENT),
    (AES | CONTEXT, ARGUMENT),
    (KEY_ID, ARGUMENT),
    (KMS | {f"{SSE}-context": "not base64"}, ARGUMENT),
    (KMS | {f"{SSE}-context": b64(b'{"a":["b"]}')}, ARGUMENT),
    (KMS | {f"{SSE}-aws-kms-key-id": "alias/missing"}, (400, "KMS.NotFoundException")),
    (KMS | {f"{SSE}-aws-kms-key-id": "00000000-0000-4000-8000-000000000000"}, (400, "KMS.NotFoundException")),
    (OWN | AES, ARGUMENT),
    (OWN | KMS, ARGUMENT),
    (OWN | KEY_ID, ARGUMENT),
    (without(ALGORITHM), ARGUMENT),
    (without(KEY), ARGUMENT),
    (without(MD5), ARGUMENT),
    (OWN | {MD5: OTHER[MD5]}, ARGUMENT),
    (OWN | {KEY: "not base64"}, ARGUMENT),
    (customer_headers(secret[:16]), ARGUMENT),
    (OWN | {ALGORITHM: "AES128"}, (400, "InvalidEncryptionAlgorithmError")),
]
# For each call that reads an object of this kind.
READS = [
    ("s3", {}, OK),
    ("kms", {}, OK),
    ("own", OWN, OK),
    ("s3", AES, ARGUMENT),
    ("kms", KMS, ARGUMENT),
    ("kms", KMS | KEY_ID, ARGUMENT),
    ("s3", OWN, REQUEST),
    ("kms", OWN, REQUEST),
    ("own", {}, REQUEST),
    ("own", OTHER, REQUEST),
    ("own", without(ALGORITHM), ARGUMENT),
    ("own", without(KEY), ARGUMENT),
    ("own", OWN | {MD5: OTHER[MD5]}, ARGUMENT),
    ("missing", OWN, (404, "NoSuchKey")),
]
# For each call that copies from an object of this kind.
SOURCES = [
    ("s3", {}, OK),
    ("kms", {}, OK),
    ("own", OWN_SOURCE, OK),
    ("own", {}, REQUEST),
    ("own", OTHER_SOURCE, REQUEST),
    ("s3", OWN_SOURCE, REQUEST),
    ("own", dict(list(OWN_SOURCE.items())[1:]), ARGUMENT),
]
# For each call that adds a part to an upload of this kind.
PARTS = [
    ("s3", {}, OK),
    ("kms", {}, OK),
    ("own", OWN, OK),
    ("own", {}, REQUEST),
    ("own", OTHER, REQUEST),
    ("s3", OWN, REQUEST),
    ("kms", OWN, REQUEST),
]
# For the call that completes an upload of this kind. S3 asks for the customer's key there only if the upload has a checksum.
COMPLETIONS = [("s3", {}, OK), ("kms", {}, OK), ("own", OWN, OK), ("own", OTHER, REQUEST), ("own", {}, OK)]

differences = []


def expect(expected, method, path, headers, body=b""):
    request = AWSRequest(method, f"{s3.meta.endpoint_url}/{bucket.name}/{path}", headers | {"content-type": "text/plain"}, body)
    signer.add_auth(request)
    status, _, said = fetch(method, request.url, body or None, dict(request.headers))
    code = re.search(r"<Code>(.*?)</Code>", said.decode())
    # An answer to HEAD has no body, and so no code.
    if (status, code and code[1]) != (expected[0], None if method == "HEAD" else expected[1]):
        differences.append(f"{method} {path} with {headers}: expected {expected}, found {status} {said}")
    if b64(secret).encode() in said:
        differences.append(f"{method} {path} with {headers}: the answer has the customer's key")


def source(key):
    return {"x-amz-copy-source": f"{bucket.name}/{key}"}


def new_part(kind):
    return f"parts?partNumber=1&uploadId={bucket.begin('parts', kinds[kind])['UploadId']}"


def complete(expected, kind, headers, **checksum):
    upload = bucket.begin("parts", kinds[kind], **checksum)
    sent = s3.upload_part(**upload, PartNumber=1, Body=b"body", **checksum)
    part = "".join(f"<{name}>{sent[name]}</{name}>" for name in (["ETag", "ChecksumCRC32"] if checksum else ["ETag"]))
    parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>{part}</Part></CompleteMultipartUpload>"
    expect(expected, "POST", f"parts?uploadId={upload['UploadId']}", headers, parts.encode())


for headers, expected in WRITES:
    expect(expected, "PUT", "new", headers, b"body")
    expect(expected, "PUT", "new", headers | source("s3"))
    expect(expected, "POST", "new?uploads", headers)
for key, headers, expected in READS:
    expect(expected, "GET", key, headers)
    expect(expected, "HEAD", key, headers)
    expect(expected, "GET", f"{key}?attributes", headers | {"x-amz-object-attributes": "ObjectSize"})
for key, headers, expected in SOURCES:
    expect(expected, "PUT", "new", headers | source(key))
    expect(expected, "PUT", new_part("s3"), headers | source(key))
for kind, headers, expected in PARTS:
    expect(expected, "PUT", new_part(kind), headers, b"body")
    expect(expected, "PUT", new_part(kind), headers | source("s3"))
for kind, headers, expected in COMPLETIONS:
    complete(expected, kind, headers)
complete(OK, "own", OWN, ChecksumAlgorithm="CRC32")
complete(REQUEST, "own", {}, ChecksumAlgorithm="CRC32")
# Calls that do not touch the body need no key.
expect(OK, "GET", "own?tagging", {})
expect((204, None), "DELETE", "own", {})
if differences:
    sys.exit("\n".join(differences))
