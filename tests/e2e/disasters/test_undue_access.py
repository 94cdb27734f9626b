"""Access is used before its revocation arrives, or is granted again after a review."""

import re
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from support import disasters
from support.errors import DENIED, OK, outcome
from support.fleet import NEAR, moment, one_cell, read, wait
from support.identities import create_user
from support.policies import SECRET, allow, deny, deny_if, policy, tags
from support.sessions import assume, client, credentials, keys_of, role
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
    force_failback,
    merge,
)

BODY = b"secret"
OBJECT = {"Bucket": "data", "Key": "k"}


@pytest.fixture
def owner(fleet, account):
    account.iam, account.sts = account.client("iam"), account.client("sts")
    account.bucket("data", versions=True)
    account.s3.put_object(**OBJECT, Body=BODY)
    return account


def said(fleet, account):
    return fleet.run("account", "timers", account.id, check=False).output + disasters.health(fleet)


def sts(owner, keys, action, **form):
    body = urlencode({"Action": action, **form}).encode()
    request = AWSRequest("POST", owner.fleet.s3_url + "/", {"Content-Type": "application/x-www-form-urlencoded"}, body)
    SigV4Auth(credentials(keys), "sts", NEAR).add_auth(request)
    with urlopen(Request(request.url, body, dict(request.headers)), timeout=30) as response:
        return dict(re.findall(r"<(\w+)>([^<]+)</", response.read().decode()))


def get(owner, keys):
    return read(client(owner, keys), "data", "k")


def revoke(owner, keys):
    sts(owner, keys_of(owner), "RevokeSession", AccessKeyId=keys["AccessKeyId"])


@pytest.mark.release
@one_cell
def test_role_session_that_a_revoked_session_got_after_a_failover_ends(fleet, owner):
    user, arn = create_user(owner, "admin", policy(allow())), role(owner)
    stolen = sts(owner, keys_of(user), "GetSignInSession")
    fleet.standby(owner)
    fail_over_unnoticed(fleet, owner, lambda: revoke(owner, stolen))
    child = assume(client(owner, stolen, "sts"), arn)
    key = client(owner, stolen, "iam").create_access_key(UserName="admin")["AccessKey"]
    assert get(owner, child) == BODY
    bring_back_first_cell(fleet)
    wait("the revocation", lambda: get(owner, stolen) != BODY)
    wait("the end of the role session", lambda: get(owner, child) != BODY)
    assert get(owner, key) != BODY or key["AccessKeyId"] in said(fleet, owner)


@pytest.mark.release
@one_cell
def test_link_that_an_unsent_denial_of_sharing_forbade_ends(fleet, owner):
    user = create_user(owner, "sharer", policy(allow()))
    fleet.standby(owner)
    ban = {"UserName": "sharer", "PolicyName": "ban"}
    ban["PolicyDocument"] = policy(deny(["sts:GetShareCredentials", "s3:ListAllMyBuckets"]))
    fail_over_unnoticed(fleet, owner, lambda: owner.iam.put_user_policy(**ban))
    link = sts(owner, keys_of(user), "GetShareCredentials", **OBJECT, DurationSeconds=604800)
    assert get(owner, link) == BODY
    bring_back_first_cell(fleet)
    wait("the denial", lambda: outcome(user.s3.list_buckets) == DENIED)
    wait("the end of the link", lambda: get(owner, link) != BODY)


@pytest.mark.release
@one_cell
def test_key_that_a_deleted_role_created_after_a_failover_is_stopped_or_reported(fleet, owner):
    create_user(owner, "app", policy(allow()))
    arn = role(owner)
    stolen = assume(owner.sts, arn)
    fleet.standby(owner)

    def delete():
        owner.iam.delete_role_policy(RoleName=arn.split("/")[1], PolicyName="own")
        owner.iam.delete_role(RoleName=arn.split("/")[1])

    fail_over_unnoticed(fleet, owner, delete)
    key = client(owner, stolen, "iam").create_access_key(UserName="app")["AccessKey"]
    wait("the key", lambda: get(owner, key) == BODY)
    bring_back_first_cell(fleet)
    wait("the revocation", lambda: get(owner, stolen) != BODY)
    wait("the report", lambda: get(owner, key) != BODY or key["AccessKeyId"] in said(fleet, owner))


@pytest.mark.release
@one_cell
def test_restoring_access_after_a_rewind_keeps_sessions_revoked_by_issue_time(fleet, owner):
    arn = role(owner)
    user = create_user(owner, "app", policy(allow()))
    stolen = assume(owner.sts, arn)
    assert get(owner, stolen) == BODY

    def incident():
        owner.iam.delete_user_policy(UserName="app", PolicyName="own")
        older = policy(deny_if("*", {"DateLessThan": {"aws:TokenIssueTime": moment()}}))
        owner.iam.put_role_policy(RoleName=arn.split("/")[1], PolicyName="AWSRevokeOlderSessions", PolicyDocument=older)

    disasters.lose(fleet, owner, incident, "rewind")
    assert get(owner, stolen) != BODY
    fleet.run("account", "timers", owner.id, "--confirm", "--restore-access", "--yes")
    wait("the user", lambda: get(owner, keys_of(user)) == BODY)
    assert get(owner, stolen) != BODY


@pytest.mark.release
@one_cell
def test_copy_through_a_deleted_staging_bucket_gets_an_unsent_classification(fleet, owner):
    user = create_user(owner, "reader", policy(allow(), deny_if("s3:GetObject", SECRET)))
    owner.bucket("staging")
    owner.bucket("archive", versions=True)
    owner.bucket("mirror", versions=True)
    owner.replicate("archive", "mirror")
    fleet.standby(owner)
    secret = {"TagSet": tags(**{"class": "secret"})}
    fail_over_unnoticed(fleet, owner, lambda: owner.s3.put_object_tagging(**OBJECT, Tagging=secret))
    owner.s3.copy_object(Bucket="staging", Key="k", CopySource="data/k")
    owner.s3.copy_object(Bucket="archive", Key="k", CopySource="staging/k")
    owner.s3.delete_object(Bucket="staging", Key="k")
    owner.s3.delete_bucket(Bucket="staging")
    wait("the replica", lambda: read(user.s3, "mirror", "k") == BODY)
    bring_back_first_cell(fleet)
    for bucket in ("data", "archive", "mirror"):
        wait(f"the denial in {bucket}", lambda bucket=bucket: read(user.s3, bucket, "k") == DENIED)


@pytest.mark.release
def test_token_revocation_that_only_a_written_off_cell_has_applies_when_it_returns(fleet, owner):
    def token(name):
        path = Path(fleet.dir, name)
        path.touch(0o600)
        path.write_text(fleet.json("token", "create", "--name", name, "--role", "admin")["token"])
        fleet.run("--token-file", path, "account", "list")
        return path

    old, kept = token("former"), token("kept")
    older = disasters.snapshot(fleet)
    fleet.nodes("kill", "c2")
    fleet.run("token", "revoke", "former")
    wait("the note", lambda: disasters.is_in_index(fleet, "c1", '{"token":'))
    machines = disasters.PoweredOffCell(fleet, "c1")
    fleet.control_plane("stop")
    fleet.nodes("start", "c2")
    disasters.recover_directory_on_hold(fleet, older)
    disasters.write_off(fleet, "c1")
    with machines.powered_on():
        wait("the cell", lambda: "its nodes are running" in disasters.health(fleet))
        wait("the revocation", lambda: fleet.run("--token-file", old, "account", "list", check=False).returncode)
    fleet.run("--token-file", kept, "account", "list")


@pytest.mark.release
@one_cell
def test_replication_that_a_quarantined_user_set_up_after_a_failover_is_paused(fleet, owner):
    user = create_user(owner, "admin", policy(allow()))
    owner.bucket("mirror", versions=True)
    fleet.standby(owner)
    ban = {"UserName": "admin", "PolicyName": "ban", "PolicyDocument": policy(deny("*"))}
    fail_over_unnoticed(fleet, owner, lambda: owner.iam.put_user_policy(**ban))
    user.replicate("data", "mirror")
    bring_back_first_cell(fleet)
    wait("the denial", lambda: outcome(user.s3.list_buckets) == DENIED)
    wait("the pause", lambda: fleet.json("account", "timers", owner.id)[0].get("paused_deliveries"))


@pytest.mark.release
@one_cell
def test_link_that_nobody_revoked_survives_an_unrelated_late_revocation_and_a_failback(fleet, owner):
    user = create_user(owner, "app", policy(allow(["s3:*", "sts:*"]), allow("sqs:*")))
    link = sts(owner, assume(user.client("sts"), role(owner)), "GetShareCredentials", **OBJECT)
    moment()
    fleet.standby(owner)
    less = {"UserName": "app", "PolicyName": "own", "PolicyDocument": policy(allow(["s3:*", "sts:*"]))}
    fail_over_unnoticed(fleet, owner, lambda: owner.iam.put_user_policy(**less))
    assert get(owner, link) == BODY
    bring_back_first_cell(fleet)
    wait("the revocation", lambda: outcome(user.client("sqs").list_queues) != OK)
    fleet.run("account", "failover", owner.id, "--yes")
    assert get(owner, link) == BODY


@pytest.mark.release
@one_cell
def test_link_that_an_older_session_created_despite_an_unsent_denial_ends(fleet, owner):
    arn = role(owner)
    session = assume(create_user(owner, "app", policy(allow())).client("sts"), arn)
    earlier = sts(owner, session, "GetShareCredentials", **OBJECT)
    ban = {"RoleName": arn.split("/")[1], "PolicyName": "ban", "PolicyDocument": policy(deny("sts:GetShareCredentials"))}
    fleet.standby(owner)
    fail_over_unnoticed(fleet, owner, lambda: owner.iam.put_role_policy(**ban))
    link = sts(owner, session, "GetShareCredentials", **OBJECT)

    bring_back_first_cell(fleet)

    wait("the end of the link", lambda: get(owner, link) != BODY)
    assert get(owner, earlier) == BODY


@pytest.mark.release
@one_cell
def test_unsent_label_and_revoked_link_spare_other_credentials(fleet, owner):
    user = create_user(owner, "app", policy(allow()))
    arn = role(owner)
    link = sts(owner, keys_of(user), "GetShareCredentials", **OBJECT)
    fleet.standby(owner)
    fail_over_unnoticed(fleet, owner, lambda: (owner.iam.tag_user(UserName="app", Tags=tags(cost="7")), revoke(owner, link)))
    others = [assume(user.client("sts"), arn), sts(owner, keys_of(user), "GetShareCredentials", **OBJECT)]

    bring_back_first_cell(fleet)

    wait("the end of the link", lambda: get(owner, link) != BODY)
    assert [get(owner, keys) for keys in others] == [BODY, BODY]


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("fails_back", [False, True])
def test_unsent_sign_out_counts_as_a_revocation(fleet, owner, fails_back):
    arn = role(owner)
    session = sts(owner, keys_of(create_user(owner, "app", policy(allow()))), "GetSignInSession")
    earlier = sts(owner, session, "GetShareCredentials", **OBJECT)
    version = owner.s3.put_object(Bucket="data", Key="deleted", Body=BODY)["VersionId"]
    fleet.standby(owner)
    fail_over_unnoticed(fleet, owner, lambda: sts(owner, session, "RevokeSession"))
    undue = [assume(client(owner, session, "sts"), arn), sts(owner, session, "GetShareCredentials", **OBJECT)]
    client(owner, session).delete_object(Bucket="data", Key="deleted", VersionId=version)

    if fails_back:
        force_failback(fleet, owner)
    else:
        bring_back_first_cell(fleet)

    merge(fleet, owner)
    owner.assert_holds("data", {"deleted": BODY})
    wait("the end of the credentials", lambda: all(get(owner, keys) != BODY for keys in undue))
    assert get(owner, earlier) == BODY
