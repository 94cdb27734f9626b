"""Sign-in sessions, share credentials and role discovery: the STS actions that AWS does not have."""

import datetime
import time
import urllib.error
import urllib.parse
import urllib.request
from functools import partial
from xml.etree import ElementTree

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import ClientError
from support.errors import DENIED, INVALID, OK, outcome
from support.fleet import NEAR, moment, read, wait
from support.identities import allow_identity_providers
from support.policies import allow, deny_if, equal, policy, tags
from support.sessions import assume, client, credentials, issuer, keys_of, role, tenants

pytestmark = pytest.mark.any_endpoint

# As a pattern in a policy, this key would also match its neighbour.
KEY, NEIGHBOUR = "a*?/${aws:username} +ü", "abc/sharer +ü"
SHARE, READ, WEEK = "sts:GetShareCredentials", "s3:GetObject*", 604_800


def send(account, signer, method, path, body=None):
    """Returns the body of the response. Raises errors as boto3 does."""
    headers = {"Content-Type": "application/x-www-form-urlencoded"} if body else {}
    request = AWSRequest(method, f"http://{account.fleet.s3_address}{path}", headers, body)
    if signer:
        signer.add_auth(request)
    try:
        with urllib.request.urlopen(urllib.request.Request(request.url, body, dict(request.headers))) as response:
            return response.read()
    except urllib.error.HTTPError as error:
        details = {element.tag.split("}")[-1]: element.text for element in ElementTree.parse(error).iter()}
        raise ClientError({"Error": details}, path) from None


def signer(kind, keys, service="s3"):
    return kind(credentials(keys), service, NEAR)


def sts(account, keys, action, element, **parameters):
    """Returns the fields of each `element` in the response."""
    form = urllib.parse.urlencode({"Action": action, "Version": "2011-06-15"} | parameters).encode()
    document = ElementTree.fromstring(send(account, keys and signer(SigV4Auth, keys, "sts"), "POST", "/", form))
    return [
        {field.tag.split("}")[1]: field.text for field in found} for found in document.findall(f".//{{*}}{element}")
    ]


def sign_in(account, keys, **parameters):
    return sts(account, keys, "GetSignInSession", "Credentials", **parameters)[0]


def share(account, keys, **parameters):
    return sts(account, keys, "GetShareCredentials", "Credentials", **{"Bucket": "near", "Key": KEY} | parameters)[0]


def follow(account, link, bucket="near", key=KEY):
    """Downloads through a presigned URL. Returns the bytes or the error code."""
    path = f"/{bucket}/{urllib.parse.quote(key)}?response-content-disposition=attachment"
    try:
        return send(account, signer(S3SigV4QueryAuth, link), "GET", path)
    except ClientError as error:
        return error.response["Error"]["Code"]


def expiry(keys):
    return datetime.datetime.fromisoformat(keys["Expiration"]).timestamp()


def hours_left(keys):
    return round((expiry(keys) - time.time()) / 3600)


def user(account, name, *statements):
    account.iam.create_user(UserName=name)
    account.iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return account.iam.create_access_key(UserName=name)["AccessKey"]


def audited(fleet, *filters):
    return wait("the audit trail", lambda: fleet.json("audit", "--requests", *filters)["changes"])


def sign_in_sessions_stand_in_for_their_key(near):
    assert hours_left(sign_in(near, keys_of(near))) == 8
    key = user(near, "analyst", allow(["iam:ListUsers", "sts:GetFederationToken", READ]))
    session = sign_in(near, key)
    iam, own = client(near, session, "iam"), client(near, session, "sts")
    assert (outcome(iam.list_users), outcome(iam.list_roles)) == (OK, DENIED)
    ordinary = client(near, key, "sts").get_session_token()["Credentials"]
    assert outcome(client(near, ordinary, "iam").list_users) == DENIED
    assert (outcome(own.get_session_token), outcome(own.get_federation_token, Name="guest")) == (DENIED, DENIED)
    barred = user(near, "barred", allow(), allow("sts:GetSignInSession", Effect="Deny"))
    callers = session, ordinary, assume(near.sts, role(near)), barred, None
    found = [outcome(partial(sign_in, near, keys)) for keys in callers]
    assert found == [DENIED] * 4 + ["MissingAuthenticationToken"], found
    for wrong in ({"DurationSeconds": 899}, {"DurationSeconds": 43_201}, {"Policy": policy(allow())}, {"Key": "k"}):
        assert outcome(partial(sign_in, near, key), **wrong) == INVALID, wrong
    assert audited(near.fleet, "--what", "GetSignInSession", "--who", key["AccessKeyId"])

    link = share(near, session, DurationSeconds=WEEK)
    assert (hours_left(link), follow(near, link)) == (168, b"new")
    near.iam.update_access_key(UserName="analyst", AccessKeyId=key["AccessKeyId"], Status="Inactive")
    wait("the disabled key", lambda: outcome(iam.list_users) == follow(near, link) == DENIED)
    near.iam.delete_access_key(UserName="analyst", AccessKeyId=key["AccessKeyId"])
    wait(
        "the deleted key",
        lambda: (outcome(iam.list_users), follow(near, link)) == ("InvalidClientTokenId", "InvalidToken"),
    )

    made = near.fleet.json("user", "key", "create", near.id, "analyst", "--days", 1)
    expiring = {"AccessKeyId": made["access_key_id"], "SecretAccessKey": made["secret_access_key"]}
    assert hours_left(share(near, expiring, DurationSeconds=WEEK)) == 24


def single_sessions_and_links_can_be_revoked(near):
    key = user(near, "leaver", allow(READ))
    session, other = sign_in(near, key), sign_in(near, key)
    link = share(near, session)

    def revoke(caller, **parameters):
        return outcome(partial(sts, near, caller, "RevokeSession", "ResponseMetadata"), **parameters)

    assert revoke(other, AccessKeyId=session["AccessKeyId"]) == DENIED
    assert revoke(keys_of(near), AccessKeyId=key["AccessKeyId"]) == revoke(key) == INVALID
    assert revoke(session) == OK
    wait("the end of the session", lambda: follow(near, session) == "InvalidToken")
    assert follow(near, other) == follow(near, link) == b"new"

    assert revoke(keys_of(near), AccessKeyId=link["AccessKeyId"]) == OK
    wait("the end of the link", lambda: follow(near, link) == "InvalidToken")

    link = share(near, other)
    assert revoke(keys_of(near), AccessKeyId=other["AccessKeyId"]) == OK
    wait("the end of the revoked session's link", lambda: follow(near, link) == "InvalidToken")


def links_read_only_their_object(near, keys, bucket, old):
    link, other = share(near, keys, Bucket=bucket), "far" if bucket == "near" else "near"
    s3, address = client(near, link), {"Bucket": bucket, "Key": KEY}
    assert follow(near, link, bucket) == b"new"
    assert (s3.head_object(**address)["ContentLength"], read(s3, bucket, KEY, Range="bytes=1-")) == (3, b"ew")
    pinned = client(near, share(near, keys, Bucket=bucket, VersionId=old))
    assert (read(pinned, bucket, KEY, VersionId=old), read(pinned, bucket, KEY)) == (b"old", DENIED)
    refused = {
        "another key": partial(s3.get_object, Bucket=bucket, Key=NEIGHBOUR),
        "another bucket": partial(s3.get_object, Bucket=other, Key=KEY),
        "another version": partial(s3.get_object, **address, VersionId=old),
        "tags": partial(s3.get_object_tagging, **address),
        "write": partial(s3.put_object, **address),
        "delete": partial(s3.delete_object, **address),
        "list": partial(s3.list_objects_v2, Bucket=bucket),
        "copy": partial(s3.copy_object, **address, CopySource=address, MetadataDirective="REPLACE"),
        "copy between cells": partial(s3.copy_object, Bucket=other, Key=KEY, CopySource=address),
        "batch": partial(send, near, signer(S3SigV4Auth, link), "POST", f"/{bucket}?bulkhead-get", b"unread"),
        "renewal": partial(share, near, link, Bucket=bucket),
        "STS": client(near, link, "sts").get_caller_identity,
        "IAM": client(near, link, "iam").list_users,
        "SQS": client(near, link, "sqs").list_queues,
        "SNS": client(near, link, "sns").list_topics,
        "KMS": client(near, link, "kms").list_keys,
    }
    for name, call in refused.items():
        assert (found := outcome(call)) in (DENIED, "AuthorizationError"), f"{bucket}, {name}: {found}"


def sharing_needs_permission(near):
    no_private_links = allow(SHARE, "arn:aws:s3:::near/private/*", Effect="Deny")
    key = user(near, "reader", allow(["s3:*", "admin:ReadUndoLog"]), no_private_links)
    past = f"near-{moment().replace('-', '').replace(':', '').lower()}-s3alias"
    for keys in (key, sign_in(near, key)):
        for bucket in ("near", past):
            assert follow(near, share(near, keys, Bucket=bucket), bucket) == b"new"
            assert outcome(partial(share, near, keys), Bucket=bucket, Key="private/k") == DENIED
    assert follow(near, share(near, key), past) == DENIED
    for keys in (
        client(near, key, "sts").get_session_token()["Credentials"],
        near.sts.get_federation_token(Name="guest", Policy=policy(allow()))["Credentials"],
        assume(near.sts, role(near, allow("s3:*"), allow(SHARE, "arn:aws:s3:::near/public/*"))),
        assume(near.sts, role(near), Policy=policy(allow("s3:*"))),
    ):
        assert outcome(partial(share, near, keys)) == DENIED
    durations = [{"DurationSeconds": 59}, {"DurationSeconds": WEEK + 1}]
    for wrong in (*durations, {"Bucket": "near/a"}, {"Key": ""}, {"Key": "k" * 1025}, {"VersionId": "1"}):
        assert outcome(partial(share, near, key), **wrong) == INVALID, wrong
    assert follow(near, share(near, key, Key="control\x01"), key="control\x01") == "NoSuchKey"
    assert audited(near.fleet, "--what", "GetShareCredentials", "--bucket", "near", "--object", KEY, "--who", "reader")

    kms_key = near.client("kms").create_key()["KeyMetadata"]["Arn"]
    near.s3.put_object(Bucket="near", Key="sealed", Body=b"plain", ServerSideEncryption="aws:kms", SSEKMSKeyId=kms_key)
    for keys, expected in ((key, DENIED), (user(near, "decrypter", allow([READ, "kms:Decrypt"])), b"plain")):
        assert follow(near, share(near, keys, Key="sealed"), key="sealed") == expected


def links_follow_their_role(near):
    arn = role(near, allow(SHARE), allow(READ, Condition=equal({"aws:PrincipalTag/team": "red"})))
    name, red = arn.split("/")[-1], partial(assume, near.sts, arn, Tags=tags(team="red"))
    session = red()
    for keys, expected in (
        (session, b"new"),
        (assume(near.sts, arn), DENIED),
        (red(Policy=policy(allow(SHARE))), DENIED),
    ):
        for bucket in ("near", "far"):
            assert follow(near, share(near, keys, Bucket=bucket), bucket) == expected, bucket
    revoke = policy(deny_if("*", {"DateLessThan": {"aws:TokenIssueTime": moment()}}))
    of_old_session, of_new_session = share(near, session), share(near, red())
    near.iam.put_role_policy(RoleName=name, PolicyName="revoke", PolicyDocument=revoke)
    wait("the revocation", lambda: follow(near, of_old_session) == DENIED)
    assert follow(near, of_new_session) == b"new"
    for document in ("own", "revoke"):
        near.iam.delete_role_policy(RoleName=name, PolicyName=document)
    near.iam.delete_role(RoleName=name)
    wait("the deleted role", lambda: follow(near, of_new_session) == "InvalidToken")


def listed_roles_can_be_assumed(near, far, url, sign):
    def listed(token, account=near, keys=None):
        parameters = {"AccountId": account.id, "WebIdentityToken": token, "RoleSessionName": "chosen"}
        return {found["Arn"] for found in sts(near, keys, "ListRolesForWebIdentity", "member", **parameters)}

    def trusting(values, **more):
        return role(near, Principal={"Federated": provider}, Condition=equal(values), **more)

    provider = near.iam.create_open_id_connect_provider(Url=url, ClientIDList=["sts"])["OpenIDConnectProviderArn"]
    exchange = partial(near.sts.assume_role_with_web_identity, RoleSessionName="chosen")
    groups = f"{url.removeprefix('http://')}:groups"
    analysts = trusting({groups: "analysts", "iam:ResourceTag/team": "grey", "sts:RoleSessionName": "chosen"})
    admins = trusting({groups: "admins"}, Action="sts:AssumeRoleWithWebIdentity")
    roles, both = [analysts, admins, role(near)], {"groups": ["admins", "analysts"]}
    for claims, expected in (
        ({}, set()),
        ({"groups": ["staff", "analysts"]}, {analysts}),
        (both, {analysts, admins}),
        (both | {"https://aws.amazon.com/tags/principal_tags/site": "west"}, {analysts}),
    ):
        token = sign(claims)
        assert listed(token) == expected, claims
        assert {arn for arn in roles if outcome(exchange, RoleArn=arn, WebIdentityToken=token) == OK} == expected, (
            claims
        )

    # If the provider withholds the groups, the person may be in any of them.
    no_guests = role(near, Principal={"Federated": provider}, Condition={"StringNotEquals": {groups: "guests"}})
    assert outcome(exchange, RoleArn=no_guests, WebIdentityToken=sign({})) == OK
    assert outcome(exchange, RoleArn=no_guests, WebIdentityToken=sign({"_claim_names": {"groups": "src1"}})) == DENIED

    altered = f"{sign(both).rpartition('.')[0]}.{sign({}).rpartition('.')[2]}"
    for wrong in ({"token": altered}, {"token": "not a token"}, {"token": sign(both), "account": far}):
        assert outcome(listed, **wrong) == "InvalidIdentityToken", wrong
    assert outcome(listed, token=sign(both), keys=keys_of(near)) == DENIED
    return lambda claims: exchange(RoleArn=analysts, WebIdentityToken=sign(both | claims))["Credentials"]


def audit_names_the_person(near, url, log_in):
    subject, email = f"iss={url.removeprefix('http://')} sub=pod", {"email": "analyst@example.org"}
    verified = log_in(email | {"email_verified": True})
    cases = {
        "verified": (verified, "email=analyst@example.org"),
        "chained": (assume(client(near, verified, "sts"), role(near)), "email=analyst@example.org"),
        "unverified": (log_in(email | {"preferred_username": "a email=b"}), "preferred_username=a email%3Db"),
    }
    for key, (keys, name) in cases.items():
        for bucket in ("near", "far"):
            client(near, keys).put_object(Bucket=bucket, Key=key)
            change = audited(near.fleet, "--bucket", bucket, "--object", key)[0]
            assert change.get("person") == f"{subject} {name}", change
    text = near.fleet.run("audit", "--requests", "--who", email["email"], "--what", "WithWebIdentity").stdout
    assert f"({subject} email=analyst@example.org)" in text, text


def test_sign_in_sessions_share_links_and_role_discovery(fleet):
    near, far = tenants(fleet)
    old = {}
    wait("the undo log", lambda: fleet.json("account", "undo-log", near.id)["days"])
    for owner, bucket in ((near, "near"), (far, "far")):
        grant = allow("s3:*", [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"], Principal={"AWS": near.id})
        owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(grant))
        old[bucket] = owner.s3.put_object(Bucket=bucket, Key=KEY, Body=b"old")["VersionId"]
        for key in (KEY, NEIGHBOUR):
            owner.s3.put_object(Bucket=bucket, Key=key, Body=b"new")
    brief = {bucket: share(near, keys_of(near), Bucket=bucket, DurationSeconds=60) for bucket in ("far", "near")}
    sign_in_sessions_stand_in_for_their_key(near)
    for keys in (keys_of(near), user(near, "sharer", allow()), assume(near.sts, role(near))):
        for bucket, version in old.items():
            links_read_only_their_object(near, keys, bucket, version)
    single_sessions_and_links_can_be_revoked(near)
    sharing_needs_permission(near)
    links_follow_their_role(near)
    with issuer() as (url, sign):
        allow_identity_providers(fleet, url)
        audit_names_the_person(near, url, listed_roles_can_be_assumed(near, far, url, sign))

    follow(near, brief["far"], "far")
    wait("the later link to expire", lambda: follow(near, brief["near"]) == "ExpiredToken")
    assert follow(near, brief["far"], "far") == "ExpiredToken"

    session = sign_in(near, keys_of(near))
    link = share(near, session)
    fleet.run("account", "move", near.id, "--to", far.cell())
    client(near, session, "iam").list_users()
    assert (follow(near, link), follow(near, link, key=NEIGHBOUR)) == (b"new", DENIED)
