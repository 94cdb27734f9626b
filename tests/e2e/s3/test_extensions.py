"""Denial reasons, GetAccountUsage and ListDeletedObjects, which cells serve without the control plane."""

import contextlib
import http.client
import json
from urllib.parse import quote, unquote, urlencode, urlsplit
from xml.etree import ElementTree

import botocore.config
import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import ClientError
from support.fleet import NEAR, one_cell, read, wait
from support.identities import create_user
from support.policies import SECRET, allow, allow_past, deny, policy
from support.sessions import connect, credentials, keys_of

pytestmark = pytest.mark.any_endpoint

EXPLAIN, REASON = "x-explain-denial", "x-denial-reason"


class Caller:
    """A client that asks for the reasons of denials."""

    def __init__(self, fleet, keys):
        self.fleet = fleet
        self.url = fleet.s3_url
        self.keys = keys
        self.s3 = self.client("s3")

    @classmethod
    def root(cls, account):
        return cls(account.fleet, keys_of(account))

    @classmethod
    def user(cls, account, name, *statements):
        return cls(account.fleet, keys_of(create_user(account, name, policy(*statements))))

    def with_credentials(self, values):
        return Caller(self.fleet, values)

    def client(self, service):
        config = botocore.config.Config(signature_version="s3v4" if service == "s3" else "v4")
        client = connect(self.url, self.keys, service, config=config)
        client.meta.events.register("before-call", lambda params, **_: params["headers"].update({EXPLAIN: "true"}))
        return client

    def get(self, path, query, service="s3"):
        """Sends a signed request that boto3 does not have, without asking for a reason."""
        request = AWSRequest("GET", f"{self.url}{path}?{urlencode(query, quote_via=quote)}")
        (S3SigV4Auth if service == "s3" else SigV4Auth)(credentials(self.keys), service, NEAR).add_auth(request)
        return fetch(request.url, dict(request.headers))


def fetch(url, headers):
    parts = urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request("GET", f"{parts.path}?{parts.query}", headers=headers)
        response = connection.getresponse()
        response.body = response.read()
        return response


def fields(element):
    return {child.tag.rpartition("}")[2]: child.text for child in element}


def equal(found, expected):
    assert found == expected, f"{found!r} instead of {expected!r}"


def reason(call, **arguments):
    """The reason for the denial of a call, or an empty string if the response has none."""
    try:
        call(**arguments)
    except ClientError as error:
        return unquote(error.response["ResponseMetadata"]["HTTPHeaders"].get(REASON, ""))
    raise AssertionError(f"{call.__name__} succeeded")


def check_reasons_of_s3(fleet, tenant):
    local = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    closed = deny("s3:DeleteObject", "arn:aws:s3:::data/*", Principal="*", Sid="Keep 100% é")
    tenant.s3.put_bucket_policy(Bucket="data", Policy=policy(closed))
    analyst = Caller.user(tenant, "analyst", allow("s3:GetObject"), deny("s3:GetObject", Condition=local))
    question = ["--user", "analyst", "--action", "s3:GetObject", "--resource", "data/k"]
    command = fleet.run("access", "explain", "--account", tenant.id, *question, "--with", "aws:SourceIp=127.0.0.1")
    expected = "statement 2 of policy own of user analyst denies it"
    equal(command.stdout, f"no: {expected}\n")
    for call in (analyst.s3.get_object, analyst.s3.head_object):
        for key in ("k", "missing"):
            equal(reason(call, Bucket="data", Key=key), f"s3:GetObject: {expected}")

    kept = "s3:DeleteObject: statement Keep 100% é of the policy of bucket data denies it"
    equal(reason(analyst.s3.delete_object, Bucket="data", Key="k"), kept)
    [error] = analyst.s3.delete_objects(Bucket="data", Delete={"Objects": [{"Key": "k"}]})["Errors"]
    assert error["Message"].endswith(f" ({kept})"), error

    link = analyst.s3.generate_presigned_url("get_object", {"Bucket": "data", "Key": "k"})
    unsigned = [fetch(url, {EXPLAIN: "true"}) for url in (link, f"{analyst.url}/data/k")]
    for response in (*unsigned, analyst.get("/data/k", {})):
        equal((response.status, response.getheader(REASON)), (403, None))


def check_reasons_of_other_services(tenant):
    user = Caller.user(tenant, "worker", allow("s3:ListAllMyBuckets"))
    missing = "no statement allows it; add one to a policy of user worker"
    equal(reason(user.client("iam").list_users), f"iam:ListUsers: {missing}")
    equal(reason(user.client("sns").list_topics), f"sns:ListTopics: {missing}")
    equal(reason(user.client("kms").list_keys), f"kms:ListKeys: {missing}")
    arn = f"arn:aws:sqs:{NEAR}:{tenant.id}:jobs"
    attributes = {"Policy": policy(deny("sqs:SendMessage", arn, Principal="*"))}
    queue = tenant.client("sqs").create_queue(QueueName="jobs", Attributes=attributes)["QueueUrl"]
    denied = reason(user.client("sqs").send_message, QueueUrl=queue, MessageBody="m")
    equal(denied, f"sqs:SendMessage: statement 1 of the policy of {arn} denies it")

    iam = tenant.client("iam")
    trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": tenant.id}})
    role = iam.create_role(RoleName="reader", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    managed = iam.create_policy(PolicyName="limits", PolicyDocument=policy(allow("s3:*"), deny("s3:ListBucket")))
    iam.attach_role_policy(RoleName="reader", PolicyArn=managed["Policy"]["Arn"])
    assume = user.client("sts").assume_role
    [untrusted] = {reason(assume, RoleArn=arn, RoleSessionName="job") for arn in (role, f"{role}-missing")}
    assert "trust policy" in untrusted, untrusted
    assume = Caller.user(tenant, "trusted", allow("sts:AssumeRole")).client("sts").assume_role
    session = assume(RoleArn=role, RoleSessionName="job", Policy=policy(allow("s3:ListBucket")))
    s3 = user.with_credentials(session["Credentials"]).s3
    denied = reason(s3.head_bucket, Bucket="data")
    equal(denied, "s3:ListBucket: statement 2 of managed policy limits of role reader denies it")
    equal(reason(s3.list_buckets), "s3:ListAllMyBuckets: no statement allows it; add one to the session policy")


def check_withheld_reasons(tenant, others):
    tenant.s3.put_object(Bucket="data", Key="secret", Tagging="class=secret")
    by_tag = [allow("s3:GetObject"), deny("s3:GetObject", Condition=SECRET, Sid="NoSecrets")]
    blind = Caller.user(tenant, "blind", *by_tag)
    [hidden] = {reason(blind.s3.head_object, Bucket="data", Key=key) for key in ("secret", "missing")}
    assert "requires s3:ListBucket" in hidden, hidden
    errors = [fields(ElementTree.fromstring(blind.get(f"/data/{key}", {}).body)) for key in ("secret", "missing")]
    equal({error["Message"] for error in errors}, {"Access Denied"})
    lister = Caller.user(tenant, "lister", *by_tag, allow("s3:ListBucket"))
    assert "NoSecrets" in reason(lister.s3.head_object, Bucket="data", Key="secret")

    calls = [call for other in map(Caller.root, others) for call in (other.s3.get_object, other.s3.delete_object)]
    foreign = {reason(call, Bucket="data", Key="k") for call in calls}
    equal(foreign, {"the resource belongs to another account; both accounts must allow the request"})

    query = {"Action": "GetShareCredentials", "Bucket": "data", "Key": "k", "DurationSeconds": 900}
    shared = ElementTree.fromstring(lister.get("/", query, "sts").body).find(".//{*}Credentials")
    equal(reason(lister.with_credentials(fields(shared)).s3.get_object, Bucket="data", Key="secret"), "")


def usage(caller, **query):
    response = caller.get("/", {"account-usage": ""} | {name.replace("_", "-"): value for name, value in query.items()})
    return json.loads(response.body) if response.status == 200 else response.status


def check_usage(tenant):
    equal(usage(Caller.user(tenant, "browser", allow("s3:List*"))), 403)
    getter = Caller.user(tenant, "getter", allow("s3:Get*"))
    assert usage(getter) == 403, "the history reveals the names of buckets"
    now = usage(getter, periods=0)
    equal((now["display_name"], now["history"], now["limits"]["write_requests"]), ("team-a", [], 5_000))
    equal((now["bytes"], now["buckets"]), ({"used": 3_000, "quota": 1 << 20}, {"used": 3, "quota": 10}))

    billing = Caller.user(tenant, "billing", allow(["s3:GetAccountUsage", "s3:ListAllMyBuckets"]))
    history, token = [], ""
    while token is not None:
        page = usage(billing, by="hour", periods=3, max_buckets=1, continuation_token=token)
        assert len(page["history"]) <= 1, page
        history, token = history + page["history"], page["next_continuation_token"]
    equal(page["bounds"][-1] - page["bounds"][0], 3 * 3_600_000)
    sizes = [(used["bucket"], used["periods"][-1]["bytes"]) for used in history]
    equal([size for size in sizes if size[1]], [("data", 1_000), ("files", 2_000)])
    for wrong in ({"periods": 101}, {"periods": -1}, {"by": "week"}, {"continuation_token": "x"}):
        equal(usage(billing, **wrong), 400)


def deleted(caller, bucket, **query):
    """All deleted objects and folders by name, read one to a page, or the status of the error."""
    found, token = {}, ""
    while token is not None:
        response = caller.get(f"/{bucket}", {"undo-log": "", "max-keys": 1, "continuation-token": token} | query)
        if response.status != 200:
            return response.status
        page = ElementTree.fromstring(response.body)
        entries = map(fields, page.findall("{*}Contents") + page.findall("{*}CommonPrefixes"))
        found |= {entry.get("Key") or entry["Prefix"]: entry for entry in entries}
        token = fields(page).get("NextContinuationToken")
    return found


def check_deleted_objects(tenant, other):
    s3, root = tenant.s3, Caller.root(tenant)
    in_home = allow(["s3:ListBucket*", "admin:ReadUndoLog"], Condition={"StringLike": {"s3:prefix": "home/*"}})
    limited = Caller.user(tenant, "limited", in_home, allow("s3:GetObject*", "arn:aws:s3:::*/home/*"))
    gone = ["home/a <&>", "home/old/b", "private"]
    for bucket in ("files", "versions"):
        for body in (b"first", b"last"):
            for key in (*gone, "home/back", "home/kept/c"):
                s3.put_object(Bucket=bucket, Key=key, Body=body)
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in (*gone, "home/back")]})
        s3.put_object(Bucket=bucket, Key="home/back")
        equal(list(deleted(root, bucket)), gone)
        equal(list(deleted(limited, bucket, prefix="home/", delimiter="/")), ["home/a <&>", "home/old/"])
        for key, entry in deleted(limited, bucket, prefix="home/").items():
            equal((entry["Size"], read(limited.s3, entry["Alias"], key)), ("4", b"last"))
            s3.copy_object(Bucket=bucket, Key=key, CopySource={"Bucket": entry["Alias"], "Key": key})
        equal(list(deleted(root, bucket)), ["private"])

    page = ElementTree.fromstring(root.get("/files", {"undo-log": "", "max-keys": 0}).body)
    window = fields(page.find("{*}Window"))
    for bound, count in (("Earliest", 0), ("Latest", 4)):
        time = window[bound].lower().translate(str.maketrans("", "", "-:."))
        equal(s3.list_objects_v2(Bucket=f"files-{time}-s3alias", Prefix="home/")["KeyCount"], count)

    grant = allow("s3:ListBucket*", "arn:aws:s3:::files", Principal={"AWS": other.id})
    s3.put_bucket_policy(Bucket="files", Policy=policy(grant))
    actions = ("ListBucket", "ListBucketVersions")
    partial = [Caller.user(tenant, action, allow(f"s3:{action}"), allow_past()) for action in actions]
    equal([deleted(caller, "files") for caller in (limited, Caller.root(other), *partial)], [403] * 4)
    # Links with Signature Version 2 cover only some parameters.
    link = s3.generate_presigned_url("list_objects", {"Bucket": "files"})
    equal([fetch(url, {}).status for url in (link, f"{link}&undo-log")], [200, 403])


@one_cell
def test_tenants_see_denial_reasons_usage_and_deleted_objects(fleet):
    tenant, *others = (fleet.account(name) for name in ("team-a", "team-b", "team-c"))
    wait("the undo log", lambda: fleet.json("account", "undo-log", tenant.id)["days"])
    fleet.run("account", "quota", tenant.id, "--bytes", "1MiB", "--buckets", 10)
    fleet.run("account", "limits", tenant.id, "--write-requests", 5_000)
    wait("the limits", lambda: fleet.json("account", "show", tenant.id)["limits_in_force"])
    for bucket, size in (("data", 1_000), ("files", 2_000), ("versions", 0)):
        tenant.bucket(bucket, versions=bucket == "versions")
        tenant.s3.put_object(Bucket=bucket, Key="k", Body=bytes(size))
    wait("the routes", lambda: all(read(other.s3, "files", "k") == "AccessDenied" for other in others))
    root = Caller.root(tenant)
    wait("the meters", lambda: usage(root)["history"])
    check_reasons_of_s3(fleet, tenant)

    fleet.control_plane("kill")
    check_usage(tenant)
    check_reasons_of_other_services(tenant)
    check_withheld_reasons(tenant, others)
    check_deleted_objects(tenant, others[0])
