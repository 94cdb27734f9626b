"""Who can read deleted data on a standalone server, and how an operator erases it."""

import json
import os
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import ClientError
from support.fleet import DEADLINE_SECONDS, compliance, moment, read, wait
from support.identities import create_user
from support.minio_client import Mc
from support.policies import allow, allow_past, deny, policy
from support.sessions import anonymous, assume, client, credentials, keys_of

SECRET = b"secret"
ALLOWED, DENIED = {200}, {403}


def alias(bucket, at):
    return f"{bucket}-{at.lower().replace('-', '').replace(':', '')}-s3alias"


def root_with_undo_log(server):
    wait("the undo log", lambda: server.json("account", "undo-log", "root")["days"])
    return server.root()


def fetch(request):
    try:
        with urlopen(request, timeout=DEADLINE_SECONDS) as response:
            return response.status, response.read()
    except HTTPError as error:
        return error.code, error.read()


def send(server, keys, method, path, body=b"", service="s3"):
    headers = {} if service == "s3" else {"Content-Type": "application/x-www-form-urlencoded"}
    request = AWSRequest(method, server.s3_url + path, headers, body)
    (S3SigV4Auth if service == "s3" else SigV4Auth)(credentials(keys), service, "us-east-1").add_auth(request)
    return fetch(Request(request.url, body or None, dict(request.headers), method=method))


def status(call, **arguments):
    try:
        return call(**arguments)["ResponseMetadata"]["HTTPStatusCode"]
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


def statuses_of_past_reads(root, keys, past):
    """The distinct statuses of all calls that read or list the past of the bucket `data`."""
    s3 = client(root, keys)
    source, target = {"Bucket": past, "Key": "k"}, {"Bucket": "copies", "Key": "k"}
    upload = root.s3.create_multipart_upload(**target)["UploadId"]
    return {
        *(status(call, **source) for call in (s3.get_object, s3.head_object, s3.get_object_tagging)),
        *(status(call, Bucket=past) for call in (s3.head_bucket, s3.list_objects, s3.list_objects_v2)),
        status(s3.get_object_attributes, **source, ObjectAttributes=["ETag"]),
        status(s3.copy_object, **target, CopySource=source),
        status(s3.upload_part_copy, **target, CopySource=source, UploadId=upload, PartNumber=1),
        fetch(s3.generate_presigned_url("get_object", source))[0],
        send(root.fleet, keys, "GET", "/data?undo-log=")[0],
    }


def test_deleted_objects_are_read_only_with_their_own_permission(server):
    root = root_with_undo_log(server)
    iam, sts = root.client("iam"), root.client("sts")
    root.bucket("data")
    root.bucket("copies")
    root.s3.put_object(Bucket="data", Key="k", Body=SECRET)
    past = alias("data", moment())
    root.s3.delete_object(Bucket="data", Key="k")

    def user(name, *statements, managed=None):
        return keys_of(create_user(root, name, policy(*statements) if statements else None, managed))

    trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": root.id}})
    role = iam.create_role(RoleName="reader", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    iam.put_role_policy(RoleName="reader", PolicyName="own", PolicyDocument=policy(allow()))
    mc = Mc(root)
    mc.run("admin", "user", "add", "s3", "minio-admin", "minio-secret")
    mc.run("admin", "policy", "attach", "s3", "consoleAdmin", "--user", "minio-admin")
    root.s3.delete_public_access_block(Bucket="data")
    public = allow("s3:*", ["arn:aws:s3:::data", "arn:aws:s3:::data/*"], Principal="*")
    root.s3.put_bucket_policy(Bucket="data", Policy=policy(public))

    for name, keys in {
        "wildcards": user("wildcards", allow(["*", "s3:*", "admin:*"])),
        "NotAction": user("negated", {"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"}),
        "managed policy": user("managed", managed="arn:aws:iam::aws:policy/AdministratorAccess"),
        "MinIO policy": {"AccessKeyId": "minio-admin", "SecretAccessKey": "minio-secret"},
        "role": assume(client(root, user("caller", allow()), "sts"), role),
        "session of the root user": sts.get_federation_token(Name="guest", Policy=policy(allow()))["Credentials"],
    }.items():
        assert statuses_of_past_reads(root, keys, past) == DENIED, name
    for stranger in (anonymous(server), server.account("other").s3):
        assert read(stranger, past, "k") in ("NoSuchBucket", "AccessDenied")

    for name, statements, expected in [
        ("named", [allow_past(resource="arn:aws:s3:::data")], ALLOWED),
        ("elsewhere", [allow_past(resource="arn:aws:s3:::copies")], DENIED),
        ("denied", [allow_past(), deny("admin:*")], DENIED),
    ]:
        assert statuses_of_past_reads(root, user(name, allow("s3:*"), *statements), past) == expected, name
    assert statuses_of_past_reads(root, keys_of(root), past) == ALLOWED
    to_everyone = policy(allow_past(resource="arn:aws:s3:::data", Principal="*"))
    assert status(root.s3.put_bucket_policy, Bucket="data", Policy=to_everyone) == 400


def test_reads_of_the_past_are_logged(server):
    server.run("setting", "set", "cell.access-log-seconds", 1, "--bake-seconds", 0)
    root = root_with_undo_log(server)
    s3 = root.s3
    for bucket in ("data", "copies", "logs"):
        root.bucket(bucket)
    logging = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": ""}}
    s3.put_bucket_logging(Bucket="data", BucketLoggingStatus=logging)
    s3.put_object(Bucket="data", Key="k", Body=SECRET)
    past = alias("data", moment())

    def logged_operations():
        logs = [read(s3, "logs", item["Key"]) for item in s3.list_objects_v2(Bucket="logs").get("Contents", [])]
        lines = [line.split() for log in logs for line in log.decode().splitlines()]
        return {(fields[1], fields[7], fields[8]) for fields in lines}

    def wait_until_logged(key):
        wait("the log", lambda: read(s3, "data", key) and ("data", "REST.GET.OBJECT", key) in logged_operations())

    wait_until_logged("first")
    assert read(s3, past, "k") == SECRET
    s3.list_objects_v2(Bucket=past)
    s3.copy_object(Bucket="copies", Key="copy", CopySource={"Bucket": past, "Key": "k"})
    send(server, keys_of(root), "GET", "/data?undo-log=")

    expected = {("GET.OBJECT", "k"), ("GET.BUCKET", "-"), ("COPY.OBJECT_GET", "k"), ("GET.UNDO_LOG", "-")}
    wait("the lines", lambda: {("data", f"REST.{name}", key) for name, key in expected} <= logged_operations())


def test_earlier_bucket_is_not_shown_under_a_newer_one(server):
    root = root_with_undo_log(server)
    root.bucket("data")
    root.s3.put_object(Bucket="data", Key="payroll", Body=SECRET)
    past = alias("data", moment())
    root.s3.delete_object(Bucket="data", Key="payroll")
    root.s3.delete_bucket(Bucket="data")
    wait("the name", lambda: root.s3.create_bucket(Bucket="data"))

    assert read(root.s3, past, "payroll") == "InvalidRequest"
    assert status(root.s3.list_objects_v2, Bucket=past) == 400
    code, listing = send(server, keys_of(root), "GET", "/data?undo-log=")
    assert code == 200 and b"payroll" not in listing


def test_operator_erases_history_and_a_rewind_keeps_the_live_objects(server):
    root = root_with_undo_log(server)
    s3, size = root.s3, 20_000
    root.bucket("data")
    root.bucket("locked", lock=True)
    root.bucket("scratch")
    old = {bucket: root.fill(bucket, 2, size) for bucket in ("data", "scratch")}
    root.fill("data", 140, 10, prefix="tmp/")
    locked = s3.put_object(Bucket="locked", Key="k", Body=SECRET, **compliance())["VersionId"]
    then = moment()
    new = {bucket: root.fill(bucket, 2, size) for bucket in ("data", "scratch")}
    s3.delete_objects(Bucket="data", Delete={"Objects": [{"Key": f"tmp/{number}"} for number in range(140)]})
    s3.delete_object(Bucket="locked", Key="k")

    erase = ("account", "erase-history", "root", "--bucket")
    assert "Nothing was changed" in server.fails(*erase, "data", "--key", "k0")
    assert "has no bucket" in server.fails(*erase, "date", "--key", "k0", "--yes")
    assert "its account keeps 7" in server.fails("account", "undo-log", "root", "--bucket", "scratch", "--days", 8)
    server.run(*erase, "data", "--key", "k0", "--yes")
    server.run(*erase, "data", "--prefix", "tmp/", "--yes")
    server.run(*erase, "locked", "--prefix", "", "--yes")
    server.run("account", "undo-log", "root", "--bucket", "scratch", "--days", 0, "--yes")
    new["scratch"]["k0"] = os.urandom(size)
    s3.put_object(Bucket="scratch", Key="k0", Body=new["scratch"]["k0"])
    server.stop()
    server.start()

    assert server.json("account", "undo-log", "root")["bytes"] == size
    for bucket, key in [("data", "k0"), ("data", "tmp/139"), ("locked", "k"), ("scratch", "k1")]:
        assert read(s3, alias(bucket, then), key) == "InvalidRequest", (bucket, key)
    assert read(s3, alias("data", then), "k1") == old["data"]["k1"]
    assert b"tmp/" not in send(server, keys_of(root), "GET", "/data?undo-log=")[1]
    assert read(s3, "locked", "k", VersionId=locked) == SECRET
    audit = json.dumps(server.json("audit"))
    assert "EraseHistory" in audit and "SetBucketUndoDays" in audit

    rewind = ("account", "rewind", "root", "--at", then)
    for report in (server.run(*rewind, "--show").stdout, server.fails(*rewind, "--yes")):
        assert 'key "k0" of bucket data: its history was erased' in report, report
        assert "bucket scratch: it keeps no history" in report, report
    root.assert_holds("data", {"k0": new["data"]["k0"], "k1": old["data"]["k1"]})
    root.assert_holds("scratch", new["scratch"])
    assert read(s3, "data", "tmp/0") == "NoSuchKey"


def test_policy_that_is_not_utf8_is_refused(server):
    root = server.root()
    iam, sqs = root.client("iam"), root.client("sqs")
    root.bucket("docs")
    iam.create_user(UserName="ann")
    iam.create_group(GroupName="team")
    queue = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    topic = root.client("sns").create_topic(Name="news")["TopicArn"]
    mc = Mc(root)

    def document(**fields):
        statement = {"Effect": "Deny", "Action": "*", "Condition": {"StringEquals": {"aws:UserAgent": "privé"}}}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement | fields]}, ensure_ascii=False)

    own, trust = document(Resource="*"), document(Principal={"AWS": root.id})
    shared = document(Resource="*", Principal="*")
    calls = [
        ("iam", "PutUserPolicy", {"UserName": "ann", "PolicyName": "p", "PolicyDocument": own}),
        ("iam", "PutGroupPolicy", {"GroupName": "team", "PolicyName": "p", "PolicyDocument": own}),
        ("iam", "CreatePolicy", {"PolicyName": "p", "PolicyDocument": own}),
        ("iam", "CreateRole", {"RoleName": "r", "AssumeRolePolicyDocument": trust}),
        ("sts", "GetFederationToken", {"Name": "guest", "Policy": own}),
        ("sqs", "SetQueueAttributes", {"QueueUrl": queue, "Attribute.1.Name": "Policy", "Attribute.1.Value": shared}),
        ("sns", "SetTopicAttributes", {"TopicArn": topic, "AttributeName": "Policy", "AttributeValue": shared}),
    ]
    for encoding, is_accepted in (("latin-1", False), ("utf-8", True)):
        for service, action, parameters in calls:
            form = urlencode({"Action": action} | parameters, encoding=encoding).encode()
            code, body = send(server, keys_of(root), "POST", "/", form, service)
            assert code == 200 if is_accepted else code == 400 and b"UTF-8" in body, (action, encoding, body)

        bucket_policy = document(Action="s3:GetObject", Resource="arn:aws:s3:::docs/*", Principal="*").encode(encoding)
        assert send(server, keys_of(root), "PUT", "/docs?policy=", bucket_policy)[0] == (204 if is_accepted else 400)

        file = mc.home / "policy.json"
        file.write_bytes(document(Action=["s3:GetObject"], Resource=["arn:aws:s3:::docs/*"]).encode(encoding))
        for words in (["policy", "create", "s3", "minio"], ["user", "svcacct", "add", "s3", "ann", "--policy"]):
            assert (mc.run("admin", *words, file, check=False).returncode == 0) == is_accepted, (words, encoding)
