"""A source sends its versions again to a destination that has tagged its replicas."""

import pytest
from support.disasters import lose
from support.fleet import read, wait
from support.identities import accounts_in_two_cells
from support.policies import allow, policy, tags


@pytest.mark.release
def test_replica_keeps_the_tags_of_its_owner_when_it_is_sent_again(fleet):
    source, account = accounts_in_two_cells(fleet)
    source.bucket("source", versions=True)
    account.bucket("data", versions=True)
    grant = allow("s3:Replicate*", "arn:aws:s3:::data/*", Principal={"AWS": source.id})
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))
    source.replicate("source", "data")

    def write(key):
        source.s3.put_object(Bucket="source", Key=key, Body=b"body")
        wait("the replica", lambda: read(account.s3, "data", key) == b"body")

    write("k")
    account.s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(level="secret")})

    lose(fleet, account, lambda: write("later"), "restore")

    wait("the lost replica", lambda: read(account.s3, "data", "later") == b"body")
    wait("the other", lambda: source.s3.head_object(Bucket="source", Key="k")["ReplicationStatus"] == "COMPLETED")
    assert account.s3.get_object_tagging(Bucket="data", Key="k")["TagSet"] == tags(level="secret")

    source.s3.put_object_tagging(Bucket="source", Key="k", Tagging={"TagSet": tags(level="top")})
    wait("the change", lambda: source.s3.head_object(Bucket="source", Key="k")["ReplicationStatus"] == "COMPLETED")
    assert account.s3.get_object_tagging(Bucket="data", Key="k")["TagSet"] == tags(level="top")
