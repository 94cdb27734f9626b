"""Access to a bucket by anonymous clients, and by an account in another cell."""

import io
import os
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from botocore.config import Config
from support.errors import DENIED, error
from support.fleet import DEADLINE_SECONDS, read, wait
from support.identities import accounts_in_two_cells, create_user
from support.policies import allow, policy
from support.sessions import connect, keys_of
from support.tools import script

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint]


def wait_for_route(guest, bucket):
    """A new bucket exists in its cell before the routers can direct other accounts to it."""
    wait("the bucket's route", lambda: error(guest.s3.head_bucket, Bucket=bucket) != "404")


def share_objects(owner, bucket, guest):
    statement = allow("s3:*Object*", f"arn:aws:s3:::{bucket}/*", Principal={"AWS": guest.id})
    owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))


def get_presigned(account, location, signature_version):
    s3 = connect(account.fleet.s3_url, keys_of(account), config=Config(signature_version=signature_version))
    with urlopen(s3.generate_presigned_url("get_object", location), timeout=DEADLINE_SECONDS) as response:
        return response.read()


def test_everyone_reads_a_public_file_and_pages_of_an_allowed_origin_upload(account):
    account.run(*script("clients/access"))


def test_an_account_uses_a_bucket_of_another_cell(fleet):
    owner, guest = accounts_in_two_cells(fleet)
    bucket = "open-to-guests"
    location = {"Bucket": bucket, "Key": "some file"}
    owner.bucket(bucket)
    wait_for_route(guest, bucket)
    assert error(guest.s3.put_object, **location, Body=b"shared") == DENIED

    share_objects(owner, bucket, guest)
    guest.s3.put_object(**location, Body=b"shared")
    assert error(guest.s3.list_objects_v2, Bucket=bucket) == DENIED

    assert get_presigned(guest, location, "s3v4") == b"shared"
    with pytest.raises(HTTPError) as version_2:
        get_presigned(guest, location, "s3")
    assert b"Version 4" in version_2.value.read()

    # The guest's users also need a policy of their own.
    reader = create_user(guest, "reader", policy(allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*")))
    assert read(reader.s3, bucket, "some file") == b"shared"
    assert error(reader.s3.delete_object, **location) == DENIED
    assert read(owner.s3, bucket, "some file") == b"shared"


@pytest.mark.parametrize("size", [0, 100, 20 << 20], ids=["empty", "small", "multipart"])
def test_guest_copies_an_object_to_its_own_cell_and_back(fleet, size):
    owner, guest = accounts_in_two_cells(fleet)
    shared = f"shared-{owner.id}"
    private = f"private-{guest.id}"
    owner.bucket(shared)
    guest.bucket(private)
    share_objects(owner, shared, guest)
    wait_for_route(guest, shared)
    wait_for_route(owner, private)
    body = os.urandom(size)
    attributes = {"ContentType": "text/x-shared", "Metadata": {"from": "owner"}}
    owner.s3.upload_fileobj(io.BytesIO(body), shared, "original", attributes)

    guest.s3.copy({"Bucket": shared, "Key": "original"}, private, "copy")
    guest.s3.copy({"Bucket": private, "Key": "copy"}, shared, "back")
    owner.assert_holds(shared, {"back": body})

    # A multipart copy has only the attributes that the client sets.
    if size < 8 << 20:
        head = guest.s3.head_object(Bucket=private, Key="copy")
        assert {name: head[name] for name in attributes} == attributes

    assert error(owner.s3.head_object, Bucket=private, Key="copy") == "403"
    assert error(owner.s3.copy_object, CopySource=f"{private}/copy", Bucket=shared, Key="forbidden") == DENIED
