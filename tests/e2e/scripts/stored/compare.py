"""Reads everything of a stored fleet through S3 and IAM, and fails with what differs from its description. Does so again after its objects were encrypted.

Arguments: that file, the endpoint, the program `bulkhead`, the data directory of the running fleet and that of the stored one. If these differ,
the stored fleet's backup is restored and compared.
"""

import hashlib
import json
import subprocess
import sys
import time

import boto3
from botocore.exceptions import ClientError

description, endpoint, program, data, stored_in = sys.argv[1:]
stored = json.load(open(description))
# The keys that this script writes.
NEW = ["new", "new copy"]
differences = []


def compare(what, found, expected):
    if found != expected:
        differences.append(f"{what} is {found!r}, stored was {expected!r}")


def connect(account, service="s3"):
    keys = {"aws_access_key_id": account["access_key_id"], "aws_secret_access_key": account["secret_access_key"]}
    return boto3.client(service, endpoint_url=endpoint, region_name="us-east-1", **keys)


def plain(answer):
    """An answer as it was written down: times as text, a body as its hash."""
    answer = {field: value for field, value in answer.items() if field != "ResponseMetadata"}
    if "Body" in answer:
        answer["Body"] = hashlib.sha256(answer["Body"].read()).hexdigest()
    return json.loads(json.dumps(answer, default=lambda value: value.isoformat() if hasattr(value, "isoformat") else str(value)))


def known(found, stored):
    """The fields of an answer that the stored one has, also inside of others. Later versions may answer more."""
    if isinstance(found, dict) and isinstance(stored, dict) and stored:
        return {field: known(found.get(field), value) for field, value in stored.items()}
    if isinstance(found, list) and isinstance(stored, list) and len(found) == len(stored):
        return [known(*pair) for pair in zip(found, stored)]
    return found


def repeat(call):
    try:
        made = connect(stored["accounts"][0], call["service"])
        answer = plain(getattr(made, call["operation"])(**call["args"]))
    except ClientError as error:
        answer = {"error": error.response["Error"]["Code"]}
    compare(f"{call['operation']} {call['args']}", known(answer, call["answer"]), call["answer"])


def object_of(s3, bucket, key, expected):
    found = s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
    data = found.pop("Body").read()
    found |= {"len": len(data), "sha256": hashlib.sha256(data).hexdigest(), "modified": found["LastModified"].isoformat()}
    for field, value in expected.items():
        compare(f"{field} of {bucket}/{key}", found.get(field), value)


def store_of(account, added):
    s3, bucket = connect(account), account["store"]["bucket"]
    objects = {key: expected for key, expected in account["store"]["objects"].items() if expected}
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    compare(f"the listing of {bucket}", sorted(o["Key"] for page in pages for o in page["Contents"]), sorted([*objects, *added]))
    for key, expected in objects.items():
        object_of(s3, bucket, key, expected)
    upload = account["store"]["unfinished"]
    parts = s3.list_parts(Bucket=bucket, Key=upload["key"], UploadId=upload["upload_id"])["Parts"]
    compare(f"the upload in {bucket}", {str(part["PartNumber"]): part["ETag"] for part in parts}, upload["parts"])


def everything(added):
    """Compares all that was stored. Buckets have these keys too."""
    for call in stored.get("calls", []):
        repeat(call)
    if user := stored.get("user"):
        body = connect(user).get_object(Bucket=user["bucket"], Key=user["key"])["Body"].read()
        compare("what a user reads with its key", body, b"after")
    for account in stored["accounts"]:
        store_of(account, added)
    try:
        connect(stored["suspended"]).list_buckets()
        differences.append("a suspended account is served")
    except ClientError as error:
        compare("the refusal of a suspended account", error.response["Error"]["Code"], "AccessDenied")


def claims(old):
    """Checks the encryption that each version claims. `old` is that of the stored ones."""
    for account in stored["accounts"]:
        s3 = connect(account)
        for bucket in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]:
            pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
            for key, version in [(entry["Key"], entry["VersionId"]) for page in pages for entry in page.get("Versions", [])]:
                claimed = s3.head_object(Bucket=bucket, Key=key, VersionId=version).get("ServerSideEncryption")
                compare(f"the encryption of {bucket}/{key} {version}", claimed, "AES256" if key in NEW else old)


def ask(*words):
    done = subprocess.run([program, "--data", data, "--json", *words], capture_output=True, text=True)
    assert done.returncode == 0, (words, done.stderr)
    return json.loads(done.stdout)


def until_each_cell(job, ending):
    """Waits until one node of each cell says this about the job."""
    deadline = time.monotonic() + 60
    for cell in ["c1", "c2"]:
        while True:
            found = [each for node in ask("cell", "jobs", cell) for each in node["jobs"]["jobs"] if each["job"] == job]
            if any(each.get("doing", "").endswith(ending) for each in found):
                break
            assert time.monotonic() < deadline, f"{job} of {cell} is {found}"
            time.sleep(0.2)


backup = stored.get("backup")
if data != stored_in:
    account = stored["accounts"][backup["account"]]
    ask("backup", "target", f"{stored_in}/{backup['directory']}", "--key-file", f"{stored_in}/{backup['key']}", "--drill-days", "0")
    ask("backup", "restore", account["account_id"])
    store_of(account, [])
    sys.exit("\n".join(differences) or None)

# Before anything is written.
everything([])
# A cell encrypts once all its nodes are known to be able to.
until_each_cell("root keys", "wraps all keys")
for account in stored["accounts"]:
    s3, bucket = connect(account), account["store"]["bucket"]
    s3.put_object(Bucket=bucket, Key="new", Body=b"written by this build")
    s3.copy_object(Bucket=bucket, Key="new copy", CopySource={"Bucket": bucket, "Key": "chunk"})
    object_of(s3, bucket, "new copy", {"sha256": account["store"]["objects"]["chunk"]["sha256"]})
# Backups are younger than encryption at rest.
is_unencrypted = not backup
if is_unencrypted:
    claims(None)

# Rows of old formats and unencrypted bytes move too.
for account in ask("account", "list"):
    ask("account", "move", account["account_id"])
if is_unencrypted:
    claims(None)
    ask("setting", "set", "cell.encrypt-old-objects", "true", "--bake-seconds", "0")
    until_each_cell("old objects", "the last pass left no object unencrypted")
    claims("AES256")
everything(NEW)
if differences:
    sys.exit("\n".join(differences))
