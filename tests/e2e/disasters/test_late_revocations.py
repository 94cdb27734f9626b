"""A cell returns with changes of access, after the account or the directory has continued without them."""

import pytest
from support.disasters import recover_directory_on_hold, snapshot, write_off
from support.errors import DENIED, outcome
from support.fleet import FAR, one_cell, read, wait
from support.identities import create_user, with_key
from support.policies import allow, deny, deny_if, policy
from support.processes import processes, wait_until_ready
from support.sessions import assume, client, role, tenant
from support.unsent import fail_over_unnoticed

pytestmark = pytest.mark.release


def bring_back_first_cell(fleet):
    """Its restrictions are applied before it becomes a standby."""
    fleet.nodes("start", "c1")
    fleet.caught_up()


@one_cell
def test_unsent_tag_and_attribute_do_not_replace_later_ones(fleet, account):
    sqs = account.client("sqs")
    is_secret = {"StringEquals": {"aws:ResourceTag/class": "secret"}}
    create_user(account, "sender", policy(allow(), deny_if("sqs:SendMessage", is_secret)))
    url = sqs.create_queue(QueueName="jobs", tags={"class": "internal"})["QueueUrl"]
    fleet.standby(account)

    def configure(tag, permission):
        attributes = {"RedriveAllowPolicy": f'{{"redrivePermission":"{permission}"}}'}
        sqs.tag_queue(QueueUrl=url, Tags={"class": tag})
        sqs.set_queue_attributes(QueueUrl=url, Attributes=attributes)
        return attributes

    fail_over_unnoticed(fleet, account, lambda: configure("public", "allowAll"))
    attributes = configure("secret", "denyAll")

    bring_back_first_cell(fleet)

    assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"class": "secret"}
    assert sqs.get_queue_attributes(QueueUrl=url, AttributeNames=list(attributes))["Attributes"] == attributes


@one_cell
def test_deleted_identities_lose_the_credentials_that_they_got_after_a_failover(fleet):
    account = tenant(fleet, "data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    user = create_user(account, "leaver", policy(allow("iam:CreateAccessKey")))
    arn = role(account, allow("s3:ListAllMyBuckets"))
    principals = {"AWS": [arn, f"arn:aws:iam::{account.id}:user/leaver"]}
    grant = allow("s3:GetObject", "arn:aws:s3:::data/*", Principal=principals)
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))
    fleet.standby(account)

    def delete_both():
        name = arn.split("/")[1]
        account.iam.delete_role_policy(RoleName=name, PolicyName="own")
        account.iam.delete_role(RoleName=name)
        account.iam.delete_user_policy(UserName="leaver", PolicyName="own")
        account.iam.delete_access_key(UserName="leaver", AccessKeyId=user.key["access_key_id"])
        account.iam.delete_user(UserName="leaver")

    fail_over_unnoticed(fleet, account, delete_both)
    key = user.client("iam").create_access_key(UserName="leaver")["AccessKey"]
    callers = [with_key(account, key["AccessKeyId"], key["SecretAccessKey"]).s3, client(account, assume(account.sts, arn))]
    wait("the new credentials", lambda: all(read(s3, "data", "k") == b"secret" for s3 in callers))

    bring_back_first_cell(fleet)

    wait("the revocations", lambda: [read(s3, "data", "k") for s3 in callers] == [DENIED, "InvalidToken"])


@one_cell
def test_replication_options_that_were_switched_off_stay_off(fleet, account):
    s3 = account.s3
    for bucket in ("data", "mirror"):
        account.bucket(bucket, versions=True)
    account.replicate("data", "mirror")
    key = account.client("kms").create_key()["KeyMetadata"]["Arn"]

    def configuration():
        return s3.get_bucket_replication(Bucket="data")["ReplicationConfiguration"]

    narrow = configuration()
    narrow["Rules"][0]["DeleteMarkerReplication"] = {"Status": "Disabled"}
    wide = configuration()
    wide["Rules"][0]["SourceSelectionCriteria"] = {"SseKmsEncryptedObjects": {"Status": "Enabled"}}
    wide["Rules"][0]["Destination"]["EncryptionConfiguration"] = {"ReplicaKmsKeyID": key}
    s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=wide)
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=narrow))

    bring_back_first_cell(fleet)

    assert configuration() == narrow


@one_cell
@pytest.mark.parametrize("when", ["later", "now"])
def test_deletion_that_only_the_old_cell_knows_suspends_the_account(fleet, account, when):
    fleet.standby(account)
    fleet.caught_up()
    older = snapshot(fleet)
    fleet.nodes("kill", "c3")
    fleet.run("account", "delete", account.id, "--purge", "--yes", *(["--now"] if when == "now" else []))
    fleet.nodes("kill", "c1")
    fleet.control_plane("stop")
    fleet.nodes("start", "c3")
    recover_directory_on_hold(fleet, older)
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))

    fleet.nodes("start", "c1")

    wait("the directory", lambda: fleet.json("account", "show", account.id)["state"] == "suspended")
    wait("the suspension", lambda: outcome(account.s3.list_buckets) == DENIED)
    fleet.run("account", "resume", account.id)
    wait("the resumption", account.s3.list_buckets)


def test_revocation_is_repeated_although_an_older_directory_already_shows_it(fleet):
    fleet.run("cell", "close", "c2")
    first, second = fleet.account("first"), fleet.account("second")
    key = second.key["access_key_id"]
    revocations = [("account", "suspend", first.id), ("key", "disable", second.id, key)]
    for command in revocations:
        fleet.run(*command)
    older = snapshot(fleet)
    fleet.run("account", "resume", first.id)
    fleet.run("key", "enable", second.id, key)
    fleet.nodes("kill", "c1")
    recover_directory_on_hold(fleet, older)

    for command in revocations:
        assert "the change is recorded" in fleet.fails(*command)
    fleet.nodes("start", "c1")

    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])
    wait("the revocations", lambda: all(outcome(one.s3.list_buckets) == DENIED for one in (first, second)))
    assert fleet.json("account", "show", first.id)["state"] == "suspended"


@one_cell
def test_regions_that_are_set_on_hold_forbid_one_that_only_an_unreachable_cell_knows(fleet, account):
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    older = snapshot(fleet)
    fleet.run("account", "regions", account.id, "us-east-1", FAR)
    fleet.nodes("kill", "c1")
    recover_directory_on_hold(fleet, older)

    fleet.run("account", "regions", account.id, "us-east-1")
    fleet.nodes("start", "c1")

    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])
    assert "not an allowed region" in fleet.fails("account", "standby", "add", account.id, "--in", FAR)


def forbid_region_of_unknown_standby(fleet, account):
    """The standby's cell c3 stays down."""
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    older = snapshot(fleet)
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    recover_directory_on_hold(fleet, older)
    fleet.run("account", "regions", account.id, "us-east-1")


@one_cell
def test_standby_that_is_found_in_a_forbidden_region_neither_follows_nor_takes_over(fleet, account):
    forbid_region_of_unknown_standby(fleet, account)

    fleet.nodes("start", "c3")

    wait("the report", lambda: "not an allowed region" in fleet.run("health", check=False).output)
    assert "not an allowed region" in fleet.fails("account", "failover", account.id, "--force", "--yes")
    fleet.run("account", "regions", account.id, "us-east-1", FAR)
    fleet.caught_up()


@one_cell
def test_last_copy_in_a_forbidden_region_takes_over_once_the_region_is_allowed(fleet, account):
    forbid_region_of_unknown_standby(fleet, account)
    write_off(fleet, "c1")
    fail_over = ("account", "failover", account.id, "--to", "c3", "--force", "--yes")

    fleet.nodes("start", "c3")

    wait("the refusal", lambda: "not an allowed region" in fleet.fails(*fail_over))
    assert "has no cells" in fleet.fails("account", "regions", account.id, "nowhere")
    fleet.run("account", "regions", account.id, "us-east-1", FAR)
    fleet.run("account", "regions", account.id, "us-east-1")
    assert "not an allowed region" in fleet.fails(*fail_over)
    fleet.run("account", "regions", account.id, "us-east-1", FAR)
    fleet.run(*fail_over)
    wait("the account", account.s3.list_buckets)


@one_cell
def test_replication_rule_that_got_another_role_is_disabled(fleet, account):
    s3 = account.s3
    for bucket in ("data", "mirror"):
        account.bucket(bucket, versions=True)
    account.replicate("data", "mirror")
    changed = s3.get_bucket_replication(Bucket="data")["ReplicationConfiguration"]
    changed["Role"] = account.replicate("mirror", "data")
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=changed))

    bring_back_first_cell(fleet)

    [rule] = s3.get_bucket_replication(Bucket="data")["ReplicationConfiguration"]["Rules"]
    assert rule["Status"] == "Disabled"


@one_cell
def test_topic_whose_deletion_was_not_sent_gets_its_last_denial(fleet, account):
    sns = account.client("sns")
    topic = sns.create_topic(Name="news")["TopicArn"]
    user = create_user(account, "publisher", policy(allow()))
    denial = deny("sns:Publish", topic, Principal={"AWS": f"arn:aws:iam::{account.id}:user/publisher"})
    fleet.standby(account)

    def deny_and_delete():
        sns.set_topic_attributes(TopicArn=topic, AttributeName="Policy", AttributeValue=policy(denial))
        sns.delete_topic(TopicArn=topic)

    fail_over_unnoticed(fleet, account, deny_and_delete)

    bring_back_first_cell(fleet)

    assert outcome(user.client("sns").publish, TopicArn=topic, Message="news") == "AuthorizationError"


def test_root_key_that_is_deleted_on_hold_stops_working_when_its_cell_returns(fleet, account):
    home = account.cell()
    key = account.key["access_key_id"]
    fleet.run("key", "create", account.id)
    older = snapshot(fleet)
    fleet.nodes("kill", account.other_cell())
    recover_directory_on_hold(fleet, older)
    fleet.nodes("kill", home)

    fleet.fails("key", "delete", account.id, key)
    fleet.nodes("start", home)

    node = processes(fleet, cell=home)[0]
    wait_until_ready([node])
    wait("the deletion", lambda: all(key not in held["keys"] for held in node.admin("GET", "holdings/accounts")))


@one_cell
def test_withdrawn_action_is_removed_from_a_statement_that_has_gained_a_condition_and_an_action(fleet, account):
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    user = create_user(account, "reader", policy(allow("s3:GetObject")))
    fleet.standby(account)

    def set_policy(statement):
        account.client("iam").put_user_policy(UserName="reader", PolicyName="own", PolicyDocument=policy(statement))

    fail_over_unnoticed(fleet, account, lambda: set_policy(allow("s3:ListAllMyBuckets")))
    set_policy(allow(["s3:GetObject", "s3:PutObject"], Condition={"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}))
    assert read(user.s3, "data", "k") == b"secret"

    bring_back_first_cell(fleet)

    assert read(user.s3, "data", "k") == DENIED
    user.s3.put_object(Bucket="data", Key="new", Body=b"body")
