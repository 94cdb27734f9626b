"""A policy means one particular user, even if that user's account is in another cell."""

import json

from support.errors import DENIED, OK, outcome
from support.fleet import read
from support.identities import accounts_in_two_cells, create_user
from support.policies import allow, deny, policy

OBJECTS = "arn:aws:s3:::data/*"


def test_namesake_in_another_cell_inherits_no_access(fleet):
    owner, partner = accounts_in_two_cells(fleet)
    owner.bucket("data")
    owner.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    analyst, other = ({"AWS": f"arn:aws:iam::{partner.id}:user/{name}"} for name in ("analyst", "other"))
    grant = allow("s3:GetObject", OBJECTS, Principal=analyst)

    def put_policy(*statements):
        return outcome(owner.s3.put_bucket_policy, Bucket="data", Policy=policy(*statements))

    first = create_user(partner, "analyst", policy(allow()))
    assert put_policy(grant) == OK
    assert json.loads(owner.s3.get_bucket_policy(Bucket="data")["Policy"])["Statement"] == [grant]
    partner.client("iam").update_user(UserName="analyst", NewUserName="former")
    namesake = create_user(partner, "analyst", policy(allow()))

    assert (read(first.s3, "data", "k"), read(namesake.s3, "data", "k")) == (b"secret", DENIED)
    assert "analyst" not in owner.s3.get_bucket_policy(Bucket="data")["Policy"]
    assert put_policy(grant | {"Principal": other}) == "MalformedPolicy"

    fleet.control_plane("stop")
    assert put_policy(grant, deny("s3:*", OBJECTS, Principal=other)) == OK
    assert read(namesake.s3, "data", "k") == DENIED
    assert put_policy(grant | {"Principal": other}) == "ServiceUnavailable"
