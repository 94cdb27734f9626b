"""Ordinary edits before or after a revocation do not change what a recovery makes of it."""

import pytest
from support.disasters import back_up, health
from support.errors import DENIED, OK, outcome
from support.fleet import moment, one_cell, read, wait
from support.identities import create_user
from support.policies import SECRET, allow, deny, deny_if, policy, tags
from support.unsent import fail_over_unnoticed

pytestmark = [pytest.mark.release, one_cell]


def rewind_target(fleet, account):
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    return moment()


def create_member(account, name, group):
    """Returns a user who is allowed everything through a new group."""
    iam = account.client("iam")
    iam.create_group(GroupName=group)
    iam.put_group_policy(GroupName=group, PolicyName="own", PolicyDocument=policy(allow("s3:*")))
    user = create_user(account, name)
    iam.add_user_to_group(GroupName=group, UserName=name)
    wait("the membership", user.s3.list_buckets)
    return user


def classify(account):
    account.s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(**{"class": "secret"})})


@pytest.mark.parametrize("way_back", ["rewind", "restore"])
def test_object_that_was_classified_and_then_redacted_stays_denied(fleet, account, way_back):
    user = create_user(account, "reader", policy(allow(), deny_if("s3:GetObject", SECRET)))
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    back_up(fleet, account)
    before = rewind_target(fleet, account)
    classify(account)
    assert read(user.s3, "data", "k") == DENIED
    account.s3.put_object(Bucket="data", Key="k", Body=b"a redacted edition")

    command = ("account", "rewind", account.id, "--at", before) if way_back == "rewind" else ("backup", "restore", account.id)
    report = fleet.run(*command, "--bucket", "data", "--yes").output

    assert read(account.s3, "data", "k") == b"secret"
    assert read(user.s3, "data", "k") == DENIED, report + health(fleet)


def test_unsent_denial_for_a_large_group_applies_after_a_later_revocation(fleet, account):
    iam = account.client("iam")
    account.bucket("data")
    member = create_member(account, "member", "staff")
    leaver = create_user(account, "leaver", policy(allow()))
    create_user(account, "other", policy(allow()))
    for number in range(40):
        iam.create_user(UserName=f"colleague-{number}")
        iam.add_user_to_group(GroupName="staff", UserName=f"colleague-{number}")
    closed = ["arn:aws:s3:::data", *(f"arn:aws:s3:::customer-records-{number:03}/confidential/*" for number in range(150))]
    fleet.standby(account)

    def revoke():
        iam.delete_access_key(UserName="leaver", AccessKeyId=leaver.key["access_key_id"])
        iam.put_group_policy(GroupName="staff", PolicyName="closed", PolicyDocument=policy(deny("s3:*", closed)))

    fail_over_unnoticed(fleet, account, revoke)
    iam.delete_user_policy(UserName="other", PolicyName="own")

    fleet.nodes("start", "c1")
    fleet.caught_up()

    outcomes = [outcome(user.s3.list_objects_v2, Bucket="data") for user in (member, leaver)]
    assert OK not in outcomes, fleet.run("account", "unsent", account.id, check=False).output + health(fleet)


def test_tags_that_a_policy_tests_with_json_escapes_survive_a_rewind(fleet, account):
    """PHP escapes every slash, and Python every letter that is not ASCII."""
    for bucket in ("data", "books"):
        account.bucket(bucket)
    if_blocked = deny_if("s3:*", {"StringEquals": {"aws:PrincipalTag/blocked": "yes"}})
    if_closed = deny_if("s3:*", {"StringEquals": {"aws:ResourceTag/fermé": "oui"}})
    blocked = create_user(account, "blocked", policy(allow("s3:*"), if_blocked).replace("/", "\\/"))
    reader = create_user(account, "reader", policy(allow("s3:*"), if_closed))

    def outcomes():
        return [outcome(blocked.s3.list_objects_v2, Bucket="data"), outcome(reader.s3.list_objects_v2, Bucket="books")]

    assert outcomes() == [OK, OK]
    before = rewind_target(fleet, account)
    account.client("iam").tag_user(UserName="blocked", Tags=tags(blocked="yes"))
    account.s3.put_bucket_tagging(Bucket="books", Tagging={"TagSet": tags(fermé="oui")})
    wait("the revocations", lambda: outcomes() == [DENIED, DENIED])

    report = fleet.run("account", "rewind", account.id, "--at", before, "--yes").output

    assert outcomes() == [DENIED, DENIED], report + health(fleet)


def test_unsent_revocations_apply_to_a_renamed_group_and_an_undeleted_object(fleet, account):
    iam = account.client("iam")
    member = create_member(account, "member", "staff")
    reader = create_user(account, "reader", policy(allow("s3:*"), deny_if("s3:GetObject", SECRET)))
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    fleet.standby(account)

    def revoke():
        iam.remove_user_from_group(GroupName="staff", UserName="member")
        classify(account)

    fail_over_unnoticed(fleet, account, revoke)
    iam.update_group(GroupName="staff", NewGroupName="employees")
    before = rewind_target(fleet, account)
    account.s3.delete_object(Bucket="data", Key="k")
    account.s3.delete_bucket(Bucket="data")
    fleet.nodes("start", "c1")
    fleet.caught_up()

    report = fleet.run("account", "rewind", account.id, "--at", before, "--bucket", "data", "--yes").output

    account.assert_holds("data", {"k": b"secret"})
    assert (outcome(member.s3.list_buckets), read(reader.s3, "data", "k")) == (DENIED, DENIED), report + health(fleet)


def test_users_whom_nobody_revoked_keep_their_access_in_a_rewind(fleet, account):
    member = create_member(account, "member", "staff")
    users = {name: create_user(account, name) for name in ("joined", "remaining", "kept", "old", "new")}

    def grant(bucket, *names):
        """Like Terraform, writes a single principal without a list."""
        arns = [f"arn:aws:iam::{account.id}:user/{name}" for name in names]
        statement = allow("s3:ListBucket", f"arn:aws:s3:::{bucket}", Principal={"AWS": arns if arns[1:] else arns[0]})
        account.s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))

    def outcomes():
        found = {name: outcome(users[name].s3.list_objects_v2, Bucket=name) for name in ("joined", "remaining", "kept")}
        return found | {"member": outcome(member.s3.list_buckets)}

    for bucket, others in {"joined": [], "remaining": ["old"], "kept": ["old"]}.items():
        account.bucket(bucket)
        grant(bucket, bucket, *others)
    before = rewind_target(fleet, account)
    grant("joined", "joined", "new")
    grant("remaining", "remaining")
    grant("kept", "kept", "new")
    account.client("iam").update_group(GroupName="staff", NewGroupName="employees")
    assert set(outcomes().values()) == {OK}

    report = fleet.run("account", "rewind", account.id, "--at", before, "--yes").output

    assert set(outcomes().values()) == {OK}, f"{outcomes()}\n{report}"


@pytest.mark.parametrize("way_back", ["rewind", "restore"])
def test_recovery_of_a_source_does_not_lift_a_denial_by_tag_in_its_replica(fleet, account, way_back):
    s3 = account.s3
    keys = ("tagged", "deleted")
    user = create_user(account, "reader", policy(allow("s3:*"), deny_if("s3:GetObject", SECRET)))
    for bucket in ("data", "mirror", "last"):
        account.bucket(bucket, versions=True)
    account.replicate("data", "mirror")
    account.replicate("mirror", "last")
    for key in keys:
        s3.put_object(Bucket="data", Key=key, Body=b"secret")
    wait("the replicas", lambda: all(read(user.s3, "mirror", key) == b"secret" for key in keys))
    back_up(fleet, account)
    before = rewind_target(fleet, account)
    for key in keys:
        s3.put_object_tagging(Bucket="data", Key=key, Tagging={"TagSet": tags(**{"class": "secret"})})
    wait("the replicated tags", lambda: all(read(user.s3, "mirror", key) == DENIED for key in keys))
    s3.delete_object(Bucket="data", Key="deleted")
    wait("the replicated marker", lambda: read(s3, "mirror", "deleted") == "NoSuchKey")

    command = ("account", "rewind", account.id, "--at", before) if way_back == "rewind" else ("backup", "restore", account.id)
    fleet.run(*command, "--bucket", "data", "--yes")

    # Another bucket's replica shows that replication has had its turn.
    s3.put_object(Bucket="mirror", Key="marker", Body=b"marker")
    wait("the other replica", lambda: read(s3, "last", "marker") == b"marker")
    assert [read(user.s3, "data", key) for key in keys] == [DENIED, DENIED]
    assert [read(user.s3, "mirror", key) for key in keys] == [DENIED, "NoSuchKey"]
    assert s3.head_object(Bucket="data", Key="deleted")["ReplicationStatus"] == "PENDING"


def test_unsent_removal_of_a_principal_applies_to_a_statement_that_was_edited_after_the_failover(fleet, account):
    users = {name: create_user(account, name) for name in ("leaver", "stayer", "third", "joiner")}

    def principals(*names):
        return {"Principal": {"AWS": [f"arn:aws:iam::{account.id}:user/{name}" for name in names]}}

    edits = {
        "unedited": {},
        "sid": {"Sid": "Readers"},
        "joined": principals("leaver", "stayer", "third", "joiner"),
        "left": principals("leaver", "stayer"),
        "removed": principals("leaver", "stayer"),
        "action": {"Action": ["s3:ListBucket", "s3:GetBucketLocation"]},
        "wildcard": {"Action": "s3:List*"},
        "condition": {"Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}},
    }

    def grant(bucket, edit):
        statement = allow("s3:ListBucket", f"arn:aws:s3:::{bucket}", **principals("leaver", "stayer", "third"))
        account.s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement | edit))

    def access():
        return {bucket: [name for name in users if outcome(users[name].s3.list_objects_v2, Bucket=bucket) == OK] for bucket in edits}

    def revoke():
        for bucket in edits:
            grant(bucket, principals("stayer", "third"))
        account.s3.delete_bucket_policy(Bucket="removed")

    for bucket in edits:
        account.bucket(bucket)
        grant(bucket, {})
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, revoke)
    for bucket in list(edits)[1:]:
        grant(bucket, edits[bucket])
    wait("the edits", lambda: all("leaver" in names for names in access().values()))

    fleet.nodes("start", "c1")
    fleet.caught_up()

    expected = {bucket: ["stayer", "third"] for bucket in edits}
    expected |= {"joined": ["stayer", "third", "joiner"], "left": ["stayer"], "removed": []}
    wait("every node", lambda: access() == expected)
