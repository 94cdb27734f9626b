"""Condition keys have their real values, and sessions have tags."""

from functools import partial

import pytest
from support.errors import DENIED, INVALID, OK, outcome
from support.fleet import NEAR, moment, wait
from support.identities import allow_identity_providers
from support.policies import allow, deny_if, equal, policy, tags
from support.sessions import assume, client, issuer, role, tenant, tenants

pytestmark = pytest.mark.any_endpoint


def assert_denied_by(account, action, values, method, **parameters):
    """A Deny that requires all the values stops the call. The call succeeds if the Deny also requires a value that it lacks."""
    service, method = method.split(".")
    for more, expected in (({}, DENIED), ({"aws:SourceIdentity": "nobody"}, OK)):
        keys = assume(account.sts, account.admin, Policy=policy(allow(), deny_if(action, equal(values | more))))
        found = outcome(getattr(client(account, keys, service), method), **parameters)
        assert found == expected, f"{method} with a Deny of {action} on {values | more}: {found}"


def keys_of_s3(account, check):
    values = {"aws:RequestTag/Stage": "prod", "aws:TagKeys": "stage"}
    check(
        "s3:CreateBucket",
        values,
        "s3.create_bucket",
        Bucket="conditions-copy",
        CreateBucketConfiguration={"Tags": tags(stage="prod")},
    )
    check(
        "s3:PutBucketTagging",
        values,
        "s3.put_bucket_tagging",
        Bucket="conditions",
        Tagging={"TagSet": tags(stage="prod")},
    )
    values = {
        "aws:ResourceTag/stage": "prod",
        "s3:BucketTag/stage": "prod",
        "aws:ResourceAccount": account.id,
        "aws:RequestedRegion": NEAR,
        "aws:PrincipalIsAWSService": "false",
        "aws:ViaAWSService": "false",
        "aws:MultiFactorAuthPresent": "false",
        "s3:ObjectCreationOperation": "true",
        "s3:x-amz-website-redirect-location": "/new",
    }
    check("s3:PutObject", values, "s3.put_object", Bucket="conditions", Key="k", WebsiteRedirectLocation="/new")
    check(
        "s3:PutObject",
        {"s3:ObjectCreationOperation": "false"},
        "s3.create_multipart_upload",
        Bucket="conditions",
        Key="k",
    )
    # The caller who starts an upload needs no permission to abort it, but a Deny in its session policy applies.
    s3 = client(
        account,
        assume(account.sts, account.admin, Policy=policy(allow(), allow("s3:AbortMultipartUpload", Effect="Deny"))),
    )
    upload = s3.create_multipart_upload(Bucket="conditions", Key="k")["UploadId"]
    assert outcome(s3.abort_multipart_upload, Bucket="conditions", Key="k", UploadId=upload) == DENIED


def keys_of_iam(account, check):
    check("iam:TagUser", {"aws:RequestTag/team": "red"}, "iam.create_user", UserName="app", Tags=tags(team="red"))
    arn = account.iam.create_policy(PolicyName="all", PolicyDocument=policy(allow()), Tags=tags(a="b"))["Policy"]["Arn"]
    check("iam:GetPolicy", {"aws:ResourceTag/a": "b"}, "iam.get_policy", PolicyArn=arn)
    values = {"iam:PolicyARN": arn, "iam:ResourceTag/team": "red", "aws:ResourceTag/team": "red"}
    check("iam:AttachUserPolicy", values, "iam.attach_user_policy", UserName="app", PolicyArn=arn)
    check("iam:UntagUser", {"aws:TagKeys": "team"}, "iam.untag_user", UserName="app", TagKeys=["team"])
    values = {
        "sts:ExternalId": "ext",
        "sts:RoleSessionName": "job",
        "sts:SourceIdentity": "origin",
        "sts:TransitiveTagKeys": "a",
    }
    values |= {"aws:RequestTag/a": "b", "aws:ResourceTag/team": "grey"}
    sent = {
        "ExternalId": "ext",
        "RoleSessionName": "job",
        "SourceIdentity": "origin",
        "Tags": tags(a="b"),
        "TransitiveTagKeys": ["a"],
    }
    check("sts:AssumeRole", values, "sts.assume_role", RoleArn=account.admin, **sent)


def keys_of_kms(account, check):
    kms = account.client("kms")
    kind = {
        "kms:KeySpec": "SYMMETRIC_DEFAULT",
        "kms:KeyUsage": "ENCRYPT_DECRYPT",
        "kms:KeyOrigin": "AWS_KMS",
        "kms:MultiRegion": "false",
    }
    check(
        "kms:CreateKey",
        kind | {"kms:BypassPolicyLockoutSafetyCheck": "true"},
        "kms.create_key",
        BypassPolicyLockoutSafetyCheck=True,
    )
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    for alias in ("alias/one", "alias/two"):
        kms.create_alias(AliasName=alias, TargetKeyId=key)
    # A second tag whose key differs in case must not hide the first.
    both = [{"TagKey": "a", "TagValue": "b"}, {"TagKey": "A", "TagValue": "c"}]
    check("kms:TagResource", {"aws:RequestTag/a": "b"}, "kms.tag_resource", KeyId=key, Tags=both)
    keys = assume(
        account.sts, account.admin, Policy=policy(allow(), deny_if("*", {"StringEquals": {"aws:ResourceTag/a": "b"}}))
    )
    assert outcome(client(account, keys, "kms").describe_key, KeyId=key) == DENIED
    values = kind | {
        "kms:ResourceAliases": "alias/two",
        "aws:ResourceTag/a": "b",
        "aws:ResourceAccount": account.id,
        "aws:PrincipalTag/team": "grey",
    }
    named, at = {"kms:RequestAlias": "alias/one"}, {"Bucket": "conditions", "Key": "secret"}
    check("kms:DescribeKey", values | named, "kms.describe_key", KeyId="alias/one")
    values |= {
        "aws:ViaAWSService": "true",
        "aws:CalledVia": "s3.amazonaws.com",
        "kms:EncryptionAlgorithm": "SYMMETRIC_DEFAULT",
    }
    check(
        "kms:GenerateDataKey",
        values | named,
        "s3.put_object",
        **at,
        ServerSideEncryption="aws:kms",
        SSEKMSKeyId="alias/one",
    )
    check("kms:Decrypt", values, "s3.get_object", **at)
    check(
        "kms:GenerateDataKey",
        {"kms:ResourceAliases": "alias/aws/s3"},
        "s3.put_object",
        **at,
        ServerSideEncryption="aws:kms",
    )
    check("kms:*", {"kms:RotationPeriodInDays": "365"}, "kms.enable_key_rotation", KeyId=key)
    check(
        "kms:*",
        {"kms:ScheduleKeyDeletionPendingWindowInDays": "7"},
        "kms.schedule_key_deletion",
        KeyId=key,
        PendingWindowInDays=7,
    )


def keys_of_replication(account, check):
    service = "s3.amazonaws.com"
    account.s3.put_bucket_versioning(Bucket="conditions-copy", VersioningConfiguration={"Status": "Enabled"})
    trusted = equal({"aws:PrincipalIsAWSService": "true", "aws:PrincipalServiceName": service})
    recent = {"DateGreaterThan": {"aws:TokenIssueTime": "2020-01-01", "aws:CurrentTime": "2020-01-01"}}
    arn = role(
        account,
        allow(Condition=equal({"aws:PrincipalTag/team": "grey"}) | recent),
        Principal={"Service": service},
        Condition=trusted,
    )
    rules = {
        "Role": arn,
        "Rules": [{"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::conditions-copy"}}],
    }
    values = {
        "iam:PassedToService": service,
        "iam:AssociatedResourceArn": "arn:aws:s3:::conditions",
        "iam:ResourceTag/team": "grey",
    }
    check("iam:PassRole", values, "s3.put_bucket_replication", Bucket="conditions", ReplicationConfiguration=rules)
    account.s3.put_object(Bucket="conditions", Key="replicated")
    wait("the replica", lambda: account.s3.head_object(Bucket="conditions-copy", Key="replicated"))


@pytest.mark.shared
def test_a_deny_sees_the_values_of_condition_keys(fleet):
    account = tenant(fleet, "conditions")
    account.admin = role(account)
    for keys in (keys_of_s3, keys_of_iam, keys_of_kms, keys_of_replication):
        keys(account, partial(assert_denied_by, account))


def assert_sees(account, keys, expected):
    """Both cells give the caller these values for team/site/source identity."""
    s3 = client(account, keys)
    for bucket in ("near", "far"):
        found = [outcome(s3.put_object, Bucket=bucket, Key=key) for key in (expected, "other")]
        assert found == [OK, DENIED], f"{bucket}/{expected}: {found}"


def tags_of_roles(near):
    arn, plain = role(near), role(near, Action="sts:AssumeRole")
    assert_sees(near, assume(near.sts, plain), "grey/north/none")
    keys = assume(
        near.sts, arn, Tags=tags(Team="red", site="south"), TransitiveTagKeys=["team"], SourceIdentity="origin"
    )
    assert_sees(near, keys, "red/south/origin")
    for _ in range(2):
        chained = client(near, keys, "sts")
        keys = assume(chained, arn)
        assert_sees(near, keys, "red/north/origin")
    for sts, target, more, expected in (
        (near.sts, plain, {"Tags": tags(a="b")}, DENIED),
        (near.sts, plain, {"SourceIdentity": "origin"}, DENIED),
        (chained, plain, {}, DENIED),
        (chained, arn, {"Tags": tags(TEAM="blue")}, INVALID),
        (chained, arn, {"SourceIdentity": "other"}, INVALID),
        (near.sts, arn, {"TransitiveTagKeys": ["team"]}, INVALID),
        (near.sts, arn, {"Tags": tags(a="*")}, INVALID),
        (near.sts, arn, {"Tags": tags(**{f"k{n}": "v" * 256 for n in range(50)})}, INVALID),
    ):
        assert outcome(assume, sts=sts, arn=target, **more) == expected, more
    return keys


def tags_of_users(near):
    def user(name, **values):
        near.iam.create_user(UserName=name, Tags=tags(**values))
        near.iam.tag_user(UserName=name, Tags=tags(TEAM="blue"))
        near.iam.put_user_policy(UserName=name, PolicyName="all", PolicyDocument=policy(allow()))
        return near.iam.create_access_key(UserName=name)["AccessKey"]

    keys = user("app", team="replaced")
    sts = client(near, keys, "sts")
    assert_sees(near, keys, "blue/none/none")
    assert_sees(near, sts.get_session_token()["Credentials"], "blue/none/none")
    assert_sees(
        near,
        sts.get_federation_token(Name="guest", Policy=policy(allow()), Tags=tags(site="west"))["Credentials"],
        "blue/west/none",
    )
    # Tags that do not fit in a voucher are unknown, not absent.
    s3 = client(near, user("large", **{f"key{n}": "v" * 256 for n in range(49)}))
    assert outcome(s3.put_object, Bucket="far", Key="none/none/none") == DENIED
    s3.list_objects_v2(Bucket="far")


def tags_of_web_identities(near, url, sign):
    def exchange(arn, claims):
        return near.sts.assume_role_with_web_identity(
            RoleArn=arn, RoleSessionName="pod", WebIdentityToken=sign(claims)
        )["Credentials"]

    provider = near.iam.create_open_id_connect_provider(Url=url, ClientIDList=["sts"])["OpenIDConnectProviderArn"]
    trust, claim = {"Principal": {"Federated": provider}}, "https://aws.amazon.com/tags"
    arn = role(
        near,
        allow(Condition=equal({"aws:FederatedProvider": provider, f"{url.removeprefix('http://')}:sub": "pod"})),
        **trust,
    )
    nested = {claim: {"principal_tags": {"team": ["red"]}, "transitive_tag_keys": ["team"]}}
    flat = {f"{claim}/principal_tags/team": "red", f"{claim}/transitive_tag_keys": ["team"]}
    for claims in (nested, flat):
        keys = exchange(arn, claims | {"https://aws.amazon.com/source_identity": "origin"})
        assert_sees(near, keys, "red/north/origin")
        assert_sees(near, assume(client(near, keys, "sts"), role(near)), "red/north/origin")
    assert outcome(exchange, arn=role(near, Action="sts:AssumeRoleWithWebIdentity", **trust), claims=nested) == DENIED
    assert (
        outcome(exchange, arn=arn, claims={claim: {"principal_tags": {"team": ["red", "blue"]}}})
        == "InvalidIdentityToken"
    )


def test_session_tags_and_issue_times_count_in_every_cell(fleet):
    near, far = tenants(fleet)
    old, revoked = assume(near.sts, role(near)), {"DateLessThan": {"aws:TokenIssueTime": moment()}}
    own, who = (
        "${aws:PrincipalTag/team, 'none'}/${aws:PrincipalTag/Site, 'none'}/${aws:SourceIdentity, 'none'}",
        {"Principal": {"AWS": near.id}},
    )
    for owner, bucket in ((near, "near"), (far, "far")):
        arn = f"arn:aws:s3:::{bucket}"
        others = {"Effect": "Deny", "Action": "s3:PutObject", "NotResource": f"{arn}/{own}", **who}
        statements = (
            allow("s3:*", [arn, f"{arn}/*"], **who),
            others,
            deny_if("s3:DeleteObject", revoked, f"{arn}/*", **who),
        )
        owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(*statements))
        found = [
            outcome(client(near, keys).delete_object, Bucket=bucket, Key="k")
            for keys in (old, assume(near.sts, role(near)))
        ]
        assert found == [DENIED, OK], f"{bucket}: {found}"
    keys = tags_of_roles(near)
    tags_of_users(near)
    with issuer() as (url, sign):
        allow_identity_providers(fleet, url)
        tags_of_web_identities(near, url, sign)
    fleet.run("account", "move", near.id, "--to", far.cell())
    assert_sees(near, keys, "red/north/origin")
