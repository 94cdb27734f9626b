"""Server-side encryption with boto3 and aws-cli. The first argument names the function to run.

The last functions are named after tools, and make the same calls as these.
"""

import base64
import hashlib
import io
import json
import os
import subprocess
import sys
import tempfile
import zlib
from dataclasses import replace
from pathlib import Path

from sse import BLOCK, CHUNK, INLINE, MIB, PART, SSE, SSE_S3, UNSTATED, Bucket, all_kinds, b64, connect, equal, fetch, has
from sse import managed_key, own_key, policy, refusal, sse_c, sse_kms

CASE, *ARGUMENTS = sys.argv[1:]
NAME = f"encryption-{CASE}".replace("_", "-")
DENIED = (403, "AccessDenied")
s3, kms = connect("s3"), connect("kms")


def md5(body):
    return hashlib.md5(body).hexdigest()


def listed(bucket):
    return {entry["Key"]: (entry["Size"], entry["ETag"]) for entry in s3.list_objects_v2(Bucket=bucket.name).get("Contents", [])}


def expect_ranges(bucket, key, body, kind, edges):
    """Reads ranges that end at, begin at and cross each edge, and the end of the body."""
    ranges = [(first, last) for edge in edges for first, last in [(edge - 9, edge - 1), (edge, edge), (edge - 1, edge + BLOCK)]]
    for first, last in ranges:
        answer = bucket.expect(key, body[first : last + 1], kind, Range=f"bytes={first}-{last}")
        has(answer, ContentRange=f"bytes {first}-{min(last, len(body) - 1)}/{len(body)}")
    bucket.expect(key, body[-17:], kind, Range="bytes=-17")
    equal(refusal(s3.get_object, **bucket.at(key), **kind.read, Range=f"bytes={len(body)}-"), (416, "InvalidRange"))


def objects():
    """Sizes, ranges, checksums and ETags are those of the plain text."""
    bucket, written = Bucket.create(s3, NAME), {}
    for kind in all_kinds(bucket, kms):
        for size in [0, 1, INLINE, INLINE + 1, BLOCK, BLOCK + 1, CHUNK, 2 * CHUNK + BLOCK + 7]:
            key, body = f"{kind.name}/{size}", os.urandom(size)
            etag = bucket.put(key, body, kind)["ETag"]
            equal(etag == f'"{md5(body)}"', kind in [UNSTATED, SSE_S3], f"whether the ETag of {key} is its MD5")
            crc = b64(zlib.crc32(body).to_bytes(4, "big"))
            has(bucket.expect(key, body, kind, ChecksumMode="ENABLED", IfMatch=etag), key, ETag=etag, ChecksumCRC32=crc)
            head = s3.head_object(**bucket.at(key), **kind.read)
            kind.check(head, f"HEAD of {key}")
            has(head, key, ContentLength=size, ETag=etag)
            attributes = s3.get_object_attributes(**bucket.at(key), **kind.read, ObjectAttributes=["ETag", "ObjectSize"])
            has(attributes, key, ObjectSize=size, ETag=etag.strip('"'))
            if size > 1:
                expect_ranges(bucket, key, body, kind, [edge for edge in [100, BLOCK, CHUNK, 2 * CHUNK] if edge < size])
            written[key] = (size, etag)
        wrong = refusal(bucket.put, "wrong", b"body", kind, ContentMD5=b64(hashlib.md5(b"other").digest()))
        equal(wrong, (400, "BadDigest"), kind.name)
    equal(listed(bucket), written)
    versions = s3.list_object_versions(Bucket=NAME)["Versions"]
    equal({entry["Key"]: (entry["Size"], entry["ETag"]) for entry in versions}, written)


def copies():
    """A copy has the encryption that its request asks for, never that of its source."""
    bucket = Bucket.create(s3, NAME)
    kinds = all_kinds(bucket, kms)
    for size in [0, 1000, CHUNK + 1]:
        body = os.urandom(size)
        for source in kinds:
            bucket.put("source", body, source)
            for kind in [*kinds, sse_c()]:
                etag = bucket.copy("copy", kind, bucket.at("source"), source)["CopyObjectResult"]["ETag"]
                has(bucket.expect("copy", body, kind), ETag=etag)
                equal(etag == f'"{md5(body)}"', kind in [UNSTATED, SSE_S3], f"{source.name} to {kind.name}: whether the ETag is the MD5")
    # A copy onto itself changes the encryption of an object.
    for before, after in zip([kinds[-1], *kinds[1:]], kinds[1:]):
        bucket.copy("source", after, bucket.at("source"), before)
        bucket.expect("source", body, after)


def parts():
    """Parts that end in the middle of a block, uploaded and copied."""
    bucket = Bucket.create(s3, NAME)
    bodies = [os.urandom(size) for size in [PART, PART, 1000]]
    body, kinds = b"".join(bodies), [SSE_S3, own_key(kms), sse_c()]
    for kind in kinds:
        upload = bucket.begin(kind.name, kind)
        etags = bucket.send_parts(upload, bodies, kind)
        found = [(part["Size"], part["ETag"]) for part in s3.list_parts(**upload)["Parts"]]
        equal(found, list(zip(map(len, bodies), etags)))
        done = bucket.complete(upload, etags)
        has(done, **{name: kind.stated.get(name) for name in ["ServerSideEncryption", "SSEKMSKeyId"]})
        of_plain = md5(b"".join(hashlib.md5(part).digest() for part in bodies))
        equal((done["ETag"] == f'"{of_plain}-3"', done["ETag"][-3:]), (kind is SSE_S3, '-3"'), kind.name)
        equal(listed(bucket)[kind.name], (len(body), done["ETag"]))
        expect_ranges(bucket, kind.name, body, kind, [PART, PART + BLOCK, 2 * PART])
        for number, part in enumerate(bodies, 1):
            has(bucket.expect(kind.name, part, kind, PartNumber=number), PartsCount=3)
            has(s3.head_object(**bucket.at(kind.name), **kind.read, PartNumber=number), ContentLength=len(part))
        attributes = s3.get_object_attributes(**bucket.at(kind.name), **kind.read, ObjectAttributes=["ObjectParts", "ObjectSize"])
        equal((attributes["ObjectSize"], attributes["ObjectParts"]["TotalPartsCount"]), (len(body), 3))
    ranges = [(BLOCK + 3, BLOCK + 3 + PART), (2 * PART - 77, 2 * PART + 999)]
    for source, kind in zip(kinds, [*kinds[1:], kinds[0]]):
        upload = bucket.begin("pieces", kind)
        bucket.complete(upload, bucket.copy_parts(upload, kind, bucket.at(source.name), source, ranges))
        bucket.expect("pieces", b"".join(body[first:end] for first, end in ranges), kind)
    bucket.copy("whole", kinds[1], bucket.at(kinds[2].name), kinds[2])
    bucket.expect("whole", body, kinds[1])


def browsers():
    """Forms and presigned URLs."""
    bucket = Bucket.create(s3, NAME)
    for kind in all_kinds(bucket, kms):
        for size in [100, CHUNK + 1]:
            body = os.urandom(size)
            status, headers = bucket.post("posted", body, kind.headers)
            equal((status, headers[SSE]), (204, kind.stated.get("ServerSideEncryption")), kind.name)
            bucket.expect("posted", body, kind)
            url = s3.generate_presigned_url("put_object", Params=bucket.at("signed") | kind.write)
            equal(fetch("PUT", url, body, kind.headers)[0], 200, kind.name)
            bucket.expect("signed", body, kind)
            if kind.headers:
                equal(fetch("PUT", url, body)[0] // 100, 4, f"{kind.name} without the headers that were signed")
            url = s3.generate_presigned_url("get_object", Params=bucket.at("signed") | kind.read)
            status, _, found = fetch("GET", url, headers=kind.headers if kind.read else {})
            equal((status, found), (200, body), kind.name)
    equal(fetch("GET", s3.generate_presigned_url("get_object", Params=bucket.at("signed")))[0], 400, "SSE-C without its key")
    equal(bucket.post("posted", b"body", {SSE: "aes:kms"})[0], 400)


def configuration():
    """The default of a bucket, and its switch for SSE-C. Each change holds for the very next request."""
    bucket, customer, key = Bucket.create(s3, NAME, allows_sse_c=False), sse_c(), own_key(kms)

    def expect_rule(default, bucket_key, blocked):
        rule = {"ApplyServerSideEncryptionByDefault": default, "BucketKeyEnabled": bucket_key, "BlockedEncryptionTypes": {"EncryptionType": [blocked]}}
        equal(s3.get_bucket_encryption(Bucket=NAME)["ServerSideEncryptionConfiguration"]["Rules"], [rule])

    plain, named = {"SSEAlgorithm": "AES256"}, {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key.stated["SSEKMSKeyId"]}
    expect_rule(plain, False, "SSE-C")
    bucket.put("source", b"body", UNSTATED)
    equal(refusal(bucket.put, "own", b"body", customer), DENIED)
    equal(refusal(bucket.begin, "own", customer), DENIED)
    equal(refusal(bucket.copy, "own", customer, bucket.at("source"), UNSTATED), DENIED)
    equal(bucket.post("own", b"body", customer.headers)[0], 403)
    bucket.configure(ApplyServerSideEncryptionByDefault=plain, BlockedEncryptionTypes={"EncryptionType": ["NONE"]})
    expect_rule(plain, False, "NONE")
    bucket.put("own", b"body", customer)

    for default, stated in [(named, key), ({"SSEAlgorithm": "aws:kms"}, managed_key(bucket)), (plain, SSE_S3)] * 3:
        kind, bucket_key = replace(stated, write={}), default is named
        bucket.configure(ApplyServerSideEncryptionByDefault=default, BucketKeyEnabled=bucket_key)
        equal(bucket.put("put", b"body", kind).get("BucketKeyEnabled", False), bucket_key)
        expect_rule(default, bucket_key, "NONE")
        bucket.copy("copied", kind, bucket.at("source"), UNSTATED)
        bucket.put_in_parts("parts", [b"body"], kind)
        equal(bucket.post("posted", b"body", {})[0], 204)
        for written in ["put", "copied", "parts", "posted"]:
            equal(bucket.expect(written, b"body", kind).get("BucketKeyEnabled", False), bucket_key, written)
        # A header goes before the default, and objects keep what they have.
        bucket.put("stated", b"body", SSE_S3)
        bucket.put("own", b"body", customer)
        bucket.expect("source", b"body", UNSTATED)

    bucket.configure(ApplyServerSideEncryptionByDefault=named)
    for _ in range(2):
        equal(s3.delete_bucket_encryption(Bucket=NAME)["ResponseMetadata"]["HTTPStatusCode"], 204)
    bucket.put("put", b"body", UNSTATED)
    expect_rule(plain, False, "SSE-C")
    equal(refusal(bucket.put, "own", b"new", customer), DENIED)
    bucket.expect("own", b"body", customer)
    equal(refusal(bucket.configure, ApplyServerSideEncryptionByDefault=named | plain), (400, "InvalidArgument"))
    equal(refusal(bucket.configure, ApplyServerSideEncryptionByDefault={"SSEAlgorithm": "DES"}), (400, "MalformedXML"))
    equal(refusal(s3.get_bucket_encryption, Bucket=f"{NAME}-missing"), (404, "NoSuchBucket"))


def keys():
    """The names of a key, and what its state means for its objects."""
    bucket, made, alias = Bucket.create(s3, NAME), kms.create_key()["KeyMetadata"], f"alias/{NAME}"
    key, arn, body = made["KeyId"], made["Arn"], os.urandom(BLOCK + 1)
    kms.create_alias(AliasName=alias, TargetKeyId=key)
    for name in [key, arn, alias, arn.replace(f"key/{key}", alias)]:
        bucket.put("named", body, sse_kms(arn, name))
        bucket.expect("named", body, sse_kms(arn))
    managed = managed_key(bucket).stated["SSEKMSKeyId"]
    bucket.put("managed", body, sse_kms(managed, "alias/aws/s3"))
    has(kms.describe_key(KeyId="alias/aws/s3")["KeyMetadata"], Arn=managed, KeyManager="AWS")

    kind, context = sse_kms(arn, alias), {"team": "storage", "cost": "a b/ü"}
    answer = bucket.put("context", body, kind, SSEKMSEncryptionContext=b64(json.dumps(context).encode()), BucketKeyEnabled=True)
    stated = json.loads(base64.b64decode(answer["SSEKMSEncryptionContext"]))
    equal(({name: stated.get(name) for name in context}, answer["BucketKeyEnabled"]), (context, True))
    has(bucket.expect("context", body, kind), BucketKeyEnabled=True)

    # An upload spans a rotation.
    upload = bucket.begin("parts", kind)
    kms.enable_key_rotation(KeyId=key)
    kms.rotate_key_on_demand(KeyId=key)
    bucket.complete(upload, bucket.send_parts(upload, [body], kind))
    bucket.put("rotated", body, kind)
    # An alias that names another key does not change objects.
    other = own_key(kms).stated["SSEKMSKeyId"]
    kms.update_alias(AliasName=alias, TargetKeyId=other)
    bucket.put("other", body, sse_kms(other, alias))

    def expect_refused(code):
        kind = sse_kms(arn, key)
        equal(refusal(bucket.put, "new", body, kind), (400, code))
        equal(refusal(bucket.expect, "named", body, kind), (400, code))
        equal(refusal(bucket.copy, "new", SSE_S3, bucket.at("named"), kind), (400, code))
        has(s3.head_object(**bucket.at("named")), SSEKMSKeyId=arn)

    kms.disable_key(KeyId=key)
    expect_refused("KMS.DisabledException")
    kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    expect_refused("KMS.KMSInvalidStateException")
    kms.cancel_key_deletion(KeyId=key)
    kms.enable_key(KeyId=key)
    for written in ["named", "context", "parts", "rotated"]:
        bucket.expect(written, body, kind)


def users():
    """A user needs rights to the object and to its key. The managed key needs none."""
    bucket, kind, iam = Bucket.create(s3, NAME), own_key(kms), connect("iam")
    names = (f"{NAME}-{number}" for number in range(9))

    def user_with(*actions, **more):
        """A new user for each policy, because nodes keep the policies of a user for a second."""
        of_objects = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{NAME}/*"}
        of_key = [{"Effect": "Allow", "Action": action, "Resource": kind.stated["SSEKMSKeyId"], **more} for action in actions]
        name = iam.create_user(UserName=next(names))["User"]["UserName"]
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(of_objects, *of_key))
        key = iam.create_access_key(UserName=name)["AccessKey"]
        return Bucket(connect("s3", key["AccessKeyId"], key["SecretAccessKey"]), NAME)

    def allowed(own):
        calls = {
            "put": lambda: own.put("put", b"body", kind),
            "get": lambda: own.expect("secret", b"body", kind),
            "copy": lambda: own.copy("copy", SSE_S3, own.at("secret"), kind),
            "parts": lambda: own.put_in_parts("parts", [b"body"], kind),
        }
        refusals = {name: refusal(call) for name, call in calls.items()}
        assert set(refusals.values()) <= {None, DENIED}, refusals
        return [name for name, refused in refusals.items() if not refused]

    bucket.put("secret", b"body", kind)
    own = user_with()
    equal(allowed(own), [])
    has(own.s3.head_object(**own.at("secret")), ContentLength=4)
    managed = managed_key(bucket)
    own.put("managed", b"body", managed)
    own.expect("managed", b"body", managed)
    equal(allowed(user_with("kms:GenerateDataKey")), ["put"])
    equal(allowed(user_with("kms:Decrypt")), ["get", "copy"])
    equal(allowed(user_with("kms:GenerateDataKey", "kms:Decrypt")), ["put", "get", "copy", "parts"])
    own = user_with("kms:GenerateDataKey", "kms:Decrypt", Condition={"StringEquals": {"kms:EncryptionContext:team": "storage"}})
    equal(allowed(own), [])
    own.put("of the team", b"body", kind, SSEKMSEncryptionContext=b64(b'{"team":"storage"}'))
    own.expect("of the team", b"body", kind)


def deny_puts(bucket, *conditions):
    denied = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket.name}/*"}
    s3.put_bucket_policy(Bucket=bucket.name, Policy=policy(*[denied | {"Condition": condition} for condition in conditions]))


def policies():
    """Conditions judge the header of a request, not how the object is stored. The parts of an upload pass without the header."""
    bucket = Bucket.create(s3, NAME)
    kinds = unstated, stated, managed, own, customer = all_kinds(bucket, kms)
    bucket.put("source", b"body", unstated)
    for condition, passing in [
        ({"Null": {f"s3:{SSE}": "true"}}, [stated, managed, own]),
        ({"StringNotEquals": {f"s3:{SSE}": "AES256"}}, [stated]),
        ({"StringNotEquals": {f"s3:{SSE}": "aws:kms"}}, [managed, own]),
        ({"StringNotEquals": {f"s3:{SSE}-aws-kms-key-id": own.stated["SSEKMSKeyId"]}}, [own]),
        ({"Null": {f"s3:{SSE}-customer-algorithm": "true"}}, [customer]),
    ]:
        deny_puts(bucket, condition)
        for kind in kinds:
            expected, what = None if kind in passing else DENIED, f"{kind.name} under {condition}"
            equal(refusal(bucket.put, "put", b"body", kind), expected, f"PUT with {what}")
            equal(refusal(bucket.copy, "copy", kind, bucket.at("source"), unstated), expected, f"copy with {what}")
            equal(refusal(bucket.put_in_parts, "parts", [b"body"], kind), expected, f"parts with {what}")
            equal(bucket.post("posted", b"body", kind.headers)[0], 403 if expected else 204, f"form with {what}")
        kind = passing[0]
        upload = bucket.begin("pieces", kind)
        bucket.complete(upload, bucket.copy_parts(upload, kind, bucket.at("source"), unstated, [(0, 4)]))
        bucket.expect("pieces", b"body", kind)


def guests():
    """Copies between two cells. Arguments: the key and the secret of a bucket's owner, and those of its guest."""
    accounts = ARGUMENTS[:2], ARGUMENTS[2:]
    of_owner, here = (Bucket.create(connect("s3", *keys), f"{NAME}-{keys[0].lower()}") for keys in accounts)
    owner_kms, guest_kms = (connect("kms", *keys) for keys in accounts)
    owner, guest = (connect("sts", *keys).get_caller_identity()["Account"] for keys in accounts)
    there = Bucket(here.s3, of_owner.name)

    def allow(account, action, resource="*"):
        return {"Effect": "Allow", "Principal": {"AWS": f"arn:aws:iam::{account}:root"}, "Action": action, "Resource": resource}

    of_owner.s3.put_bucket_policy(Bucket=there.name, Policy=policy(allow(guest, "s3:*", f"arn:aws:s3:::{there.name}/*")))
    shared = own_key(owner_kms, Policy=policy(allow(owner, "kms:*"), allow(guest, ["kms:Decrypt", "kms:GenerateDataKey"])))
    body, kinds = os.urandom(CHUNK + 1), [UNSTATED, own_key(guest_kms), sse_c()]
    for far in [SSE_S3, shared, sse_c()]:
        of_owner.put("source", body, far)
        there.expect("source", body, far)
        for near in kinds:
            here.copy("copy", near, there.at("source"), far)
            here.expect("copy", body, near)
            there.copy("back", far, here.at("copy"), near)
            of_owner.expect("back", body, far)
            upload = here.begin("piece", near)
            here.complete(upload, here.copy_parts(upload, near, there.at("source"), far, [(BLOCK - 1, CHUNK + 1)]))
            here.expect("piece", body[BLOCK - 1 :], near)
    equal(refusal(here.copy, "copy", UNSTATED, there.at("source"), UNSTATED), (400, "InvalidRequest"), "SSE-C without its key")
    for private in [managed_key(of_owner), own_key(owner_kms)]:
        of_owner.put("private", body, private)
        equal(refusal(there.expect, "private", body, private), DENIED, private.name)
        equal(refusal(here.copy, "copy", UNSTATED, there.at("private"), private), DENIED, private.name)


def aws(*words):
    done = subprocess.run(["aws", *map(str, words)], capture_output=True, text=True)
    assert done.returncode == 0, (words, done.stderr)
    return json.loads(done.stdout or "{}")


def aws_cli():
    bucket, alias = Bucket.create(s3, NAME, allows_sse_c=False), f"alias/{NAME}"
    made = aws("kms", "create-key", "--description", "for backups")["KeyMetadata"]
    aws("kms", "create-alias", "--alias-name", alias, "--target-key-id", made["KeyId"])
    has(aws("kms", "describe-key", "--key-id", alias)["KeyMetadata"], Arn=made["Arn"], Description="for backups", KeyState="Enabled")
    aws("kms", "enable-key-rotation", "--key-id", made["KeyId"])
    has(kms.get_key_rotation_status(KeyId=made["KeyId"]), KeyRotationEnabled=True)
    default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": made["Arn"]}
    rule = {"ApplyServerSideEncryptionByDefault": default, "BucketKeyEnabled": True, "BlockedEncryptionTypes": {"EncryptionType": ["NONE"]}}
    aws("s3api", "put-bucket-encryption", "--bucket", NAME, "--server-side-encryption-configuration", json.dumps({"Rules": [rule]}))
    equal(aws("s3api", "get-bucket-encryption", "--bucket", NAME), {"ServerSideEncryptionConfiguration": {"Rules": [rule]}})

    # aws-cli sends files of 8 MiB and more in parts.
    bodies, secret = {"small": os.urandom(1000), "large": os.urandom(8 * MIB + 1)}, os.urandom(16).hex()
    named, own = ["--sse", "aws:kms", "--sse-kms-key-id", alias], ["--sse-c", "--sse-c-key", secret]
    with tempfile.TemporaryDirectory() as up, tempfile.TemporaryDirectory() as down:
        for name, body in bodies.items():
            Path(up, name).write_bytes(body)
        for prefix, source, options, kind in [
            ("s3", up, ["--sse"], SSE_S3),
            ("kms", up, named, sse_kms(made["Arn"])),
            ("own", up, own, sse_c(secret.encode())),
            ("copied", f"s3://{NAME}/own", ["--sse-c-copy-source", "--sse-c-copy-source-key", secret, *named], sse_kms(made["Arn"])),
        ]:
            aws("s3", "cp", "--only-show-errors", "--recursive", source, f"s3://{NAME}/{prefix}", *options)
            for name, body in bodies.items():
                equal("-" in bucket.expect(f"{prefix}/{name}", body, kind)["ETag"], name == "large", "whether it has parts")
        aws("s3", "cp", "--only-show-errors", "--recursive", f"s3://{NAME}/own", down, *own)
        assert {file.name: file.read_bytes() for file in Path(down).iterdir()} == bodies, "the downloads differ"
    aws("s3api", "delete-bucket-encryption", "--bucket", NAME)
    bucket.put("after", b"body", UNSTATED)


def restic():
    """Sends no header of encryption, so the bucket's default holds. Sends the MD5 of each pack, and reads blobs and the pack's index by ranges."""
    bucket, kind = Bucket.create(s3, NAME, allows_sse_c=False), replace(own_key(kms), write={})
    bucket.configure(ApplyServerSideEncryptionByDefault={"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": kind.stated["SSEKMSKeyId"]})
    equal(refusal(s3.head_object, **bucket.at("config")), (404, "404"))
    pack = os.urandom(4 * MIB + 321)
    files = {"config": os.urandom(155), "locks/6f1c": os.urandom(160), "data/3a/3a07": pack, "index/91be": os.urandom(900)}
    for key, body in files.items():
        bucket.put(key, body, kind, ContentMD5=b64(hashlib.md5(body).digest()), ContentType="application/octet-stream")
    equal({key: size for key, (size, _) in listed(bucket).items()}, {key: len(body) for key, body in files.items()})
    for first, end in [(len(pack) - 591, len(pack)), (0, 4133), (700_001, 2_100_000)]:
        bucket.expect("data/3a/3a07", pack[first:end], kind, Range=f"bytes={first}-{end - 1}")
    s3.delete_object(**bucket.at("locks/6f1c"))
    assert "locks/6f1c" not in listed(bucket)


def velero():
    """Has the options `serverSideEncryption`, `kmsKeyId` and `customerKeyEncryptionFile`. Its command line downloads by presigned URLs."""
    bucket, archive = Bucket.create(s3, NAME), os.urandom(PART + 1000)
    deny_puts(bucket, {"Null": {f"s3:{SSE}": "true", f"s3:{SSE}-customer-algorithm": "true"}})
    for number, kind in enumerate([SSE_S3, own_key(kms), sse_c()]):
        described, packed = f"backups/{number}/velero-backup.json", f"backups/{number}/{number}.tar.gz"
        equal(refusal(s3.head_object, **bucket.at(described), **kind.read), (404, "404"))
        s3.upload_fileobj(io.BytesIO(b"completed"), NAME, described, ExtraArgs=dict(kind.write))
        bucket.put_in_parts(packed, [archive[: 5 * MIB], archive[5 * MIB :]], kind)
        kind.check(s3.head_object(**bucket.at(described), **kind.read), "HEAD")
        bucket.expect(packed, archive, kind)
        url = s3.generate_presigned_url("get_object", Params=bucket.at(described) | kind.read, ExpiresIn=600)
        equal(fetch("GET", url, headers=kind.headers if kind.read else {})[2], b"completed")
        prefixes = s3.list_objects_v2(Bucket=NAME, Prefix="backups/", Delimiter="/")["CommonPrefixes"]
        equal(prefixes, [{"Prefix": f"backups/{number}/"}])
        for key in [described, packed]:
            s3.delete_object(**bucket.at(key))


def vault():
    """Its storage in S3 has the option `kms_key_id`. It lists the bucket at its start, and takes the length of an entry from the header."""
    bucket, arn = Bucket.create(s3, NAME, allows_sse_c=False), kms.create_key()["KeyMetadata"]["Arn"]
    kms.create_alias(AliasName=f"alias/{NAME}", TargetKeyId=arn)
    kind = sse_kms(arn, f"alias/{NAME}")
    has(s3.list_objects(Bucket=NAME), Contents=None)
    equal(refusal(s3.get_object, **bucket.at("core/keyring")), (404, "NoSuchKey"))
    for key in ["core/keyring", "core/keyring", "core/cluster/local/info", "sys/token/salt"]:
        body = os.urandom(300)
        bucket.put(key, body, kind)
        bucket.expect(key, body, kind)
    found = s3.list_objects_v2(Bucket=NAME, Prefix="core/", Delimiter="/")
    equal(([entry["Key"] for entry in found["Contents"]], found["CommonPrefixes"]), (["core/keyring"], [{"Prefix": "core/cluster/"}]))
    s3.delete_object(**bucket.at("sys/token/salt"))
    equal(refusal(s3.get_object, **bucket.at("sys/token/salt")), (404, "NoSuchKey"))


globals()[CASE]()
