"""SSE-S3, SSE-KMS and SSE-C, as a client sees them."""

import pytest
from support.identities import accounts_in_two_cells
from support.tools import script

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint]


@pytest.mark.any_fleet
def test_encrypted_objects_have_the_sizes_and_ranges_of_their_plaintext(account):
    account.run(*script("clients/encryption"), "objects")


@pytest.mark.any_fleet
def test_objects_are_copied_between_all_kinds_of_encryption(account):
    account.run(*script("clients/encryption"), "copies")


@pytest.mark.any_fleet
def test_encrypted_parts_need_not_be_aligned(account):
    account.run(*script("clients/encryption"), "parts")


@pytest.mark.any_fleet
def test_forms_and_presigned_urls_accept_every_kind_of_encryption(account):
    account.run(*script("clients/encryption"), "browsers")


@pytest.mark.any_fleet
def test_bucket_encryption_takes_effect_immediately(account):
    account.run(*script("clients/encryption"), "configuration")


@pytest.mark.any_fleet
def test_encrypted_objects_follow_the_state_of_their_key(account):
    account.run(*script("clients/encryption"), "keys")


@pytest.mark.any_fleet
def test_user_needs_permission_for_the_key_of_an_encrypted_object(account):
    account.run(*script("clients/encryption"), "users")


@pytest.mark.any_fleet
def test_policies_evaluate_encryption_headers(account):
    account.run(*script("clients/encryption"), "policies")


@pytest.mark.any_fleet
def test_encryption_headers_get_the_same_responses_as_in_s3(account):
    account.run(*script("clients/encryption_headers"))


def test_encrypted_objects_are_copied_between_cells(fleet):
    owner, guest = accounts_in_two_cells(fleet)
    keys = [account.key[field] for account in (owner, guest) for field in ("access_key_id", "secret_access_key")]
    owner.run(*script("clients/encryption"), "guests", *keys)
