"""An object reaches another bucket before a change of its tags has arrived."""

import pytest
from support.disasters import back_up, rewind_target
from support.errors import DENIED
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import SECRET, allow, deny_if, policy, tags
from support.unsent import bring_back_first_cell, fail_over_unnoticed

pytestmark = [pytest.mark.release, one_cell]


@pytest.mark.parametrize("way", ["restore", "removed rule", "deleted bucket"])
def test_late_classification_reaches_the_copy(fleet, account, way):
    s3 = account.s3
    for name in ("data", "stage", "other"):
        account.bucket(name, versions=way == "removed rule")
    bodies = account.fill("data", 1, size=10)
    user = create_user(account, "app", policy(allow(), deny_if("s3:GetObject", SECRET)))
    back_up(fleet, account)
    fleet.standby(account)
    secret = {"TagSet": tags(**{"class": "secret"})}
    fail_over_unnoticed(fleet, account, lambda: s3.put_object_tagging(Bucket="data", Key="k0", Tagging=secret))

    if way == "restore":
        fleet.run("backup", "restore", account.id, "--bucket", "data", "--into", "other", "--yes")
    elif way == "removed rule":
        account.replicate("stage", "other")
        s3.copy_object(Bucket="stage", Key="k0", CopySource="data/k0")
        wait("the replica", lambda: s3.head_object(Bucket="other", Key="k0"))
        s3.delete_bucket_replication(Bucket="stage")
    else:
        s3.copy_object(Bucket="other", Key="k0", CopySource="data/k0")
        copied_at = rewind_target(fleet, account)
        s3.delete_object(Bucket="other", Key="k0")
        s3.delete_bucket(Bucket="other")

    bring_back_first_cell(fleet)
    if way == "deleted bucket":
        fleet.run("account", "rewind", account.id, "--bucket", "other", "--at", copied_at, "--yes")

    account.assert_holds("other", bodies)
    assert read(user.s3, "other", "k0") == DENIED
