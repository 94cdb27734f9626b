"""What `mc`, health checks and browsers expect of a MinIO server."""

import http.client
import json
from contextlib import closing
from urllib.parse import urlencode

import pytest
import urllib3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.errors import error
from support.fleet import DEADLINE_SECONDS, NEAR, read, wait
from support.identities import create_user
from support.minio_client import Mc

TARGET = "arn:minio:sqs::PRIMARY:webhook"
ORIGIN = {"Origin": "https://app.example"}


def send(method, url, **options):
    return urllib3.request(method, url, retries=False, timeout=DEADLINE_SECONDS, **options)


def policy(*statements):
    allowed = [{"Effect": "Allow", "Action": action, "Resource": resource} for action, resource in statements]
    return json.dumps({"Version": "2012-10-17", "Statement": allowed})


def signed_headers(account, url):
    request = AWSRequest("GET", url)
    credentials = Credentials(account.key["access_key_id"], account.key["secret_access_key"])
    S3SigV4Auth(credentials, "s3", NEAR).add_auth(request)
    return dict(request.headers)


def listen_to_account(account):
    """Returns the response to the request of `mc mirror --watch ALIAS`."""
    groups = ("ObjectCreated", "ObjectRemoved", "BucketCreated", "BucketRemoved")
    path = "/?" + urlencode([("events", f"s3:{group}:*") for group in groups])
    connection = http.client.HTTPConnection(account.fleet.s3_address, timeout=DEADLINE_SECONDS)
    connection.request("GET", path, headers=signed_headers(account, account.fleet.s3_url + path))
    return connection.getresponse()


def next_event(stream):
    """Returns the name, bucket and object of the next event. Pings arrive every ten seconds."""
    for _ in range(12):
        for record in json.loads(stream.readline())["Records"]:
            return record["eventName"], record["s3"]["bucket"]["name"], record["s3"]["object"]
    raise AssertionError("the stream has only pings")


@pytest.mark.shared
@pytest.mark.any_endpoint
def test_health_checks_pass(fleet, account):
    for check in ("live", "ready", "cluster", "cluster/read"):
        for method in ("GET", "HEAD"):
            response = send(method, f"{fleet.s3_url}/minio/health/{check}")
            assert (response.status, response.data) == (200, b""), (method, check)

    mc = Mc(account)
    assert "is ready" in mc.run("ready", "s3").stdout
    assert "status=ok" in mc.run("ping", "--count", 1, "s3").stdout


@pytest.mark.shared
@pytest.mark.any_endpoint
def test_missing_apis_are_refused_clearly(fleet, account):
    mc = Mc(account)
    assert "reserved" in mc.fails("mb", "s3/minio")
    assert "PUT set-config-kv of MinIO's admin API" in mc.fails("admin", "config", "set", "s3", "api", "cors=on")
    assert "AWS KMS API" in mc.fails("admin", "kms", "key", "list", "s3")
    metrics = send("GET", f"{fleet.s3_url}/minio/v2/metrics/cluster")
    assert metrics.status == 501 and b"/metrics" in metrics.data

    # Other admin clients are recognised by the path alone.
    url = f"{fleet.s3_url}/minio/admin/v4/unknown"
    response = send("GET", url, headers=signed_headers(account, url))
    assert (response.status, response.json()["Code"]) == (501, "NotImplemented")

    mc.env["MC_HOST_s3"] = mc.env["MC_HOST_s3"].replace("@", "wrong@")
    assert "signature" in mc.fails("admin", "config", "set", "s3", "api", "cors=on")


@pytest.mark.shared
def test_snowball_uploads_store_nothing(account):
    s3 = account.s3
    account.bucket("snowball")
    s3.put_object(Bucket="snowball", Key="source")
    upload = {"Bucket": "snowball", "Key": "batch.tar", "Metadata": {"snowball-auto-extract": "true"}}

    assert error(s3.put_object, **upload, Body=b"tar") == "NotImplemented"
    assert error(s3.create_multipart_upload, **upload) == "NotImplemented"
    copy = {"CopySource": "snowball/source", "MetadataDirective": "REPLACE"}
    assert error(s3.copy_object, **upload, **copy) == "NotImplemented"

    field = {"x-amz-meta-snowball-auto-extract": "true"}
    form = s3.generate_presigned_post("snowball", "batch.tar", Fields=dict(field), Conditions=[field])
    response = send("POST", form["url"], fields=form["fields"] | {"file": ("batch.tar", b"tar")})
    assert response.status == 501 and b"Snowball" in response.data
    assert read(s3, "snowball", "batch.tar") == "NoSuchKey"


@pytest.mark.shared
@pytest.mark.parametrize("has_topic", [False, True])
def test_mc_event_commands_use_the_topic_or_queue_of_a_minio_target(account, has_topic):
    mc = Mc(account)
    bucket = f"minio-events-{int(has_topic)}"
    account.bucket(bucket)
    rule = (f"s3/{bucket}", TARGET, "--prefix", "in/", "--suffix", ".jpg")
    assert "create-topic --name PRIMARY" in mc.fails("event", "add", *rule)

    sqs = account.client("sqs")
    queue = sqs.create_queue(QueueName="subscriber" if has_topic else "PRIMARY")["QueueUrl"]
    if has_topic:
        sns = account.client("sns")
        sns.subscribe(
            TopicArn=sns.create_topic(Name="PRIMARY")["TopicArn"],
            Protocol="sqs",
            Endpoint=f"arn:aws:sqs:{NEAR}:{account.id}:subscriber",
            Attributes={"RawMessageDelivery": "true"},
        )

    for _ in range(2):
        mc.run("event", "add", *rule, "--ignore-existing")
    mc.run("event", "add", f"s3/{bucket}", TARGET, "--event", "put", "--prefix", "other/")
    assert "overlapping" in mc.fails("event", "add", f"s3/{bucket}", TARGET, "--ignore-existing")
    assert "none of the rule's event types" in mc.fails("event", "add", f"s3/{bucket}", TARGET, "--event", "get")

    def listed():
        return [(row["arn"], row["prefix"]) for row in mc.json("event", "ls", f"s3/{bucket}")]

    assert listed() == [(TARGET, "in/"), (TARGET, "other/")]
    rules = account.s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"]
    assert rules[1]["Filter"]["Key"]["FilterRules"] == [{"Name": "Prefix", "Value": "other/"}]

    account.s3.put_object(Bucket=bucket, Key="in/a.jpg")
    [message] = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10)["Messages"]
    assert json.loads(message["Body"])["Records"][0]["s3"]["object"]["key"] == "in/a.jpg"

    mc.run("event", "rm", *rule)
    assert listed() == [(TARGET, "other/")]


@pytest.mark.shared
@pytest.mark.any_endpoint
def test_account_listener_sees_only_what_its_policy_allows(account):
    s3 = account.s3
    for bucket in ("heard-photos", "unheard"):
        account.bucket(bucket)
    list_buckets = ("s3:ListAllMyBuckets", "*")
    with closing(listen_to_account(create_user(account, "lister", policy(list_buckets)))) as stream:
        assert stream.status == 403

    listen = ("s3:ListenBucketNotification", "arn:aws:s3:::heard-*")
    user = create_user(account, "listener", policy(list_buckets, listen, ("s3:GetObject", "arn:aws:s3:::*/open")))
    with closing(listen_to_account(user)) as stream:
        assert stream.status == 200
        for bucket, key in (("unheard", "open"), ("heard-photos", "closed"), ("heard-photos", "open")):
            s3.put_object(Bucket=bucket, Key=key, ContentType="image/png", Metadata={"taken-by": "Ann"})

        _, bucket, closed = next_event(stream)
        assert (bucket, closed["key"]) == ("heard-photos", "closed")
        assert not {"contentType", "userMetadata"} & closed.keys()
        _, _, readable = next_event(stream)
        assert readable["contentType"] == "image/png"
        assert readable["userMetadata"] == {"content-type": "image/png", "X-Amz-Meta-Taken-By": "Ann"}

        account.bucket("unheard-new")
        account.bucket("heard-new")
        assert next_event(stream)[:2] == ("s3:BucketCreated:*", "heard-new")
        s3.delete_bucket(Bucket="heard-new")
        assert next_event(stream)[:2] == ("s3:BucketRemoved:*", "heard-new")


@pytest.mark.shared
def test_mc_mirrors_all_buckets_of_an_account(account):
    mc = Mc(account)
    copy = mc.home / "copy"
    copy.mkdir()
    account.bucket("mirrored")
    account.s3.put_object(Bucket="mirrored", Key="listed", Body=b"x")

    with mc.background("mirror", "--watch", "--remove", "s3", "copy"):
        wait("the first pass", (copy / "mirrored/listed").exists)
        probe = copy / "mirrored/probe"
        wait("the stream", lambda: account.s3.put_object(Bucket="mirrored", Key="probe", Body=b"x") and probe.exists())

        account.bucket("mirrored-later")
        account.s3.put_object(Bucket="mirrored-later", Key="new", Body=b"x")
        account.s3.delete_object(Bucket="mirrored", Key="listed")
        wait("the new bucket", (copy / "mirrored-later/new").exists)
        wait("the deletion", lambda: not (copy / "mirrored/listed").exists())


def test_mc_mirror_follows_tags_and_expirations(fleet, account):
    s3 = account.s3
    account.bucket("source", versions=True)
    account.bucket("target")
    for key in ("expiring/a", "kept", "kept"):
        s3.put_object(Bucket="source", Key=key, Body=b"x")

    def is_mirrored(key):
        return read(s3, "target", key) == b"x"

    def write_and_wait(key):
        wait(key, lambda: s3.put_object(Bucket="source", Key=key, Body=b"x") and is_mirrored(key))

    with Mc(account).background("mirror", "--watch", "--remove", "--overwrite", "s3/source", "s3/target"):
        wait("the first pass", lambda: is_mirrored("expiring/a") and is_mirrored("kept"))
        write_and_wait("probe")

        tags = [{"Key": "state", "Value": "done"}]
        s3.put_object_tagging(Bucket="source", Key="kept", Tagging={"TagSet": tags})
        wait("the tag", lambda: s3.get_object_tagging(Bucket="target", Key="kept")["TagSet"] == tags)

        rules = [
            {"Status": "Enabled", "Filter": {"Prefix": "expiring/"}, "Expiration": {"Days": 1}},
            {"Status": "Enabled", "Filter": {"Prefix": "kept"}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
        ]
        s3.put_bucket_lifecycle_configuration(Bucket="source", LifecycleConfiguration={"Rules": rules})
        fleet.run("setting", "set", "cell.lifecycle-day-seconds", 1, "--expected-version", 0, "--bake-seconds", 0)
        wait("the expiration", lambda: read(s3, "target", "expiring/a") == "NoSuchKey")
        wait("the old version", lambda: len(s3.list_object_versions(Bucket="source", Prefix="kept")["Versions"]) == 1)

        write_and_wait("last")
        assert is_mirrored("kept"), "the expiration of an old version has removed the copy"


@pytest.mark.shared
def test_buckets_of_ordinary_cells_keep_the_defaults_of_s3(account):
    account.bucket("ordinary-defaults")
    assert "BlockPublicPolicy" in Mc(account).fails("anonymous", "set", "download", "s3/ordinary-defaults")
    assert error(account.s3.get_bucket_cors, Bucket="ordinary-defaults") == "NoSuchCORSConfiguration"


def test_standalone_buckets_allow_anonymous_policies_and_browser_uploads(server):
    root = server.root()
    mc = Mc(root)
    mc.run("mb", "s3/site")
    root.s3.put_object(Bucket="site", Key="page", Body=b"x")
    url = f"{server.s3_url}/site/page"

    def anonymous_statuses():
        return send("GET", url).status, send("PUT", url, body=b"x").status

    assert anonymous_statuses() == (403, 403)
    for permission, shown, expected in (
        ("download", "download", (200, 403)),
        ("upload", "upload", (403, 200)),
        ("public", "public", (200, 200)),
        ("none", "private", (403, 403)),
    ):
        mc.run("anonymous", "set", permission, "s3/site")
        assert mc.json("anonymous", "get", "s3/site")[0]["permission"] == shown
        assert anonymous_statuses() == expected, permission

    mc.run("anonymous", "set", "download", "s3/site/pa")
    assert mc.json("anonymous", "get", "s3/site/pa")[0]["permission"] == "download"
    assert anonymous_statuses() == (200, 403)

    preflight = ORIGIN | {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "content-type"}
    assert send("OPTIONS", url, headers=preflight).headers["Access-Control-Allow-Headers"] == "content-type"
    put_url = root.s3.generate_presigned_url("put_object", {"Bucket": "site", "Key": "put"})
    form = root.s3.generate_presigned_post("site", "posted")
    for response in (
        send("PUT", put_url, headers=ORIGIN, body=b"x"),
        send("POST", form["url"], headers=ORIGIN, fields=form["fields"] | {"file": ("name", b"x")}),
    ):
        assert response.status in (200, 204) and response.headers["ETag"], response.data
        assert response.headers["Access-Control-Allow-Origin"] == "*"
        assert "ETag" in response.headers["Access-Control-Expose-Headers"]

    rules = root.s3.get_bucket_cors(Bucket="site")["CORSRules"]
    root.s3.put_bucket_cors(Bucket="site", CORSConfiguration={"CORSRules": rules})
    root.s3.delete_bucket_cors(Bucket="site")
    assert send("OPTIONS", url, headers=preflight).status == 403
