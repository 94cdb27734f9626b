"""Tags, aliases and names that a recovery has left outdated are copied or tested."""

import pytest
from support.disasters import health, lose, rewind_target
from support.errors import DENIED, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import SECRET, allow, deny, deny_if, policy, tags
from support.unsent import bring_back_first_cell, fail_over_unnoticed

BODY = b"secret"
OBJECT = {"Bucket": "data", "Key": "k"}
CONTRACTOR = {"StringEquals": {"aws:PrincipalTag/kind": "contractor"}}


def said(fleet, account):
    outputs = [fleet.run("account", verb, account.id, check=False).output for verb in ("timers", "unsent")]
    return "\n".join([*outputs, health(fleet)])


@pytest.fixture
def iam(account):
    return account.client("iam")


@pytest.fixture
def user(account):
    account.bucket("data")
    account.s3.put_object(**OBJECT, Body=BODY)
    user = create_user(account, "app", policy(allow()))
    expect(user, BODY)
    return user


def get(user):
    return read(user.s3, "data", "k")


def expect(user, result):
    wait(f"the result {result}", lambda: get(user) == result)


def managed(iam, name, *statements):
    return iam.create_policy(PolicyName=name, PolicyDocument=policy(*statements))["Policy"]["Arn"]


def set_rules(iam, name, *statements):
    iam.put_group_policy(GroupName=name, PolicyName="rules", PolicyDocument=policy(*statements))


def group(iam, name, *statements):
    iam.create_group(GroupName=name)
    if statements:
        set_rules(iam, name, *statements)
    return {"GroupName": name, "UserName": "app"}


def diverge(fleet, account, unsent, later):
    """Returns once the revocations of the old cell apply, as the deletion of a spare key shows."""
    spare = create_user(account, "spare")

    def change():
        unsent()
        account.client("iam").delete_access_key(UserName="spare", AccessKeyId=spare.key["access_key_id"])

    fleet.standby(account)
    fail_over_unnoticed(fleet, account, change)
    later()
    bring_back_first_cell(fleet)
    expect(spare, "InvalidAccessKeyId")


def put_rules(iam, *statements, name="own"):
    iam.put_user_policy(UserName="app", PolicyName=name, PolicyDocument=policy(*statements))


def untag(iam):
    iam.untag_user(UserName="app", TagKeys=["kind"])


@pytest.fixture
def contractor(iam, user):
    iam.tag_user(UserName="app", Tags=tags(kind="contractor"))
    put_rules(iam, deny_if("sns:*", CONTRACTOR), name="limits")
    return user


@pytest.fixture
def classify(account, iam, user):
    put_rules(iam, deny_if("s3:GetObject", SECRET), name="no")
    account.bucket("archive")

    def change():
        account.s3.put_object_tagging(**OBJECT, Tagging={"TagSet": tags(**{"class": "secret"})})
        expect(user, DENIED)

    return change


@pytest.mark.release
@one_cell
def test_copy_made_before_an_unsent_classification_arrives_is_denied(fleet, account, user, classify):
    diverge(fleet, account, classify, lambda: account.s3.copy_object(Bucket="archive", Key="k", CopySource="data/k"))
    expect(user, DENIED)
    wait("the denial of the copy", lambda: read(user.s3, "archive", "k") == DENIED)


@pytest.mark.release
@one_cell
def test_multipart_copy_of_an_object_with_paused_tags_is_denied(fleet, account, user, classify):
    lose(fleet, account, classify, "rewind")
    expect(user, DENIED)
    wait("the warning", lambda: account.id in health(fleet))
    s3, target = account.s3, {"Bucket": "archive", "Key": "k"}
    found = "&".join(f"{tag['Key']}={tag['Value']}" for tag in s3.get_object_tagging(**OBJECT)["TagSet"])
    target["UploadId"] = s3.create_multipart_upload(**target, Tagging=found)["UploadId"]
    etag = s3.upload_part_copy(**target, PartNumber=1, CopySource="data/k")["CopyPartResult"]["ETag"]
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    wait("the denial of the copy", lambda: read(user.s3, "archive", "k") == DENIED)


@pytest.mark.release
@one_cell
def test_unsent_copy_of_an_object_with_paused_tags_is_denied_after_a_merge(fleet, account, user, classify):
    def copy():
        account.s3.copy_object(Bucket="archive", Key="k", CopySource="data/k")
        assert read(user.s3, "archive", "k") == DENIED

    lose(fleet, account, classify, "rewind")
    diverge(fleet, account, copy, lambda: None)
    fleet.run("account", "unsent", account.id, "--merge")
    wait("the denial of the copy", lambda: read(user.s3, "archive", "k") == DENIED)


@pytest.mark.release
@one_cell
def test_removed_tag_does_not_match_a_grant_made_after_a_cell_recovery(fleet, account, iam, contractor):
    put_rules(iam, allow("sqs:*"))
    expect(contractor, DENIED)
    lose(fleet, account, lambda: untag(iam))
    report = said(fleet, account)
    put_rules(iam, allow("s3:*", Condition=CONTRACTOR), allow("s3:ListAllMyBuckets"))
    wait("the policy", contractor.s3.list_buckets)
    assert get(contractor) == DENIED, report


@pytest.mark.release
def test_object_stays_denied_in_a_restore_if_its_alias_was_deleted_after_it(fleet, account, iam, user):
    kms = account.client("kms")
    key = kms.create_key()["KeyMetadata"]["Arn"]
    kms.create_alias(AliasName="alias/secret", TargetKeyId=key)
    account.s3.put_object(**OBJECT, Body=BODY, ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
    put_rules(iam, allow(), deny_if("kms:*", {"ForAnyValue:StringEquals": {"kms:ResourceAliases": "alias/secret"}}))
    expect(user, DENIED)

    def tear_down():
        account.s3.delete_object(**OBJECT)
        kms.delete_alias(AliasName="alias/secret")

    lose(fleet, account, tear_down, "restore")
    assert get(user) != BODY, said(fleet, account)


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("name", ["team", "guests"])
def test_unsent_newcomer_gets_the_denial_of_a_group_that_was_renamed(fleet, account, iam, user, name):
    team = group(iam, "team", allow("sns:*"))

    def tighten():
        if name != "team":
            iam.update_group(GroupName="team", NewGroupName=name)
        iam.attach_group_policy(GroupName=name, PolicyArn=managed(iam, "no", deny("s3:*")))

    diverge(fleet, account, lambda: iam.add_user_to_group(**team), tighten)
    expect(user, DENIED)


@pytest.mark.release
@one_cell
def test_deleted_object_keeps_unknown_tags_after_the_confirmation(fleet, account, iam, user):
    iam.put_user_policy(UserName="app", PolicyName="past", PolicyDocument=policy(allow("admin:ReadUndoLog")))
    iam.put_user_policy(UserName="app", PolicyName="guard", PolicyDocument=policy(deny_if("s3:Get*", SECRET)))
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: account.s3.put_object_tagging(**OBJECT, Tagging={"TagSet": tags(**{"class": "secret"})}))
    alias = f"data-{rewind_target(fleet, account).replace('-', '').replace(':', '').lower()}-s3alias"
    account.s3.delete_object(**OBJECT)
    bring_back_first_cell(fleet)

    fleet.run("account", "timers", account.id, "--confirm", "--object-access")

    assert [read(s3, alias, "k") for s3 in (account.s3, user.s3)] == [BODY, DENIED]


@pytest.mark.release
@one_cell
def test_new_condition_on_a_tag_does_not_override_its_unsent_value(fleet, account, iam, user):
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="jobs", tags={"class": "open"})["QueueUrl"]
    guard = deny_if("sqs:*", {"StringEquals": {"aws:ResourceTag/class": "secret"}})
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: sqs.tag_queue(QueueUrl=url, Tags={"class": "secret"}))
    iam.put_user_policy(UserName="app", PolicyName="guard", PolicyDocument=policy(guard))

    bring_back_first_cell(fleet)

    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == DENIED
