"""boto3 as in a Kubernetes pod, with the token of an identity provider instead of an access key."""

import pytest
from support.fleet import one_cell, reserve_ports
from support.identities import PROVIDER_HOSTS, allow_identity_providers
from support.tools import script


@one_cell
@pytest.mark.any_endpoint
def test_a_pod_lists_a_bucket_with_the_token_of_its_identity_provider(fleet, account):
    # Plain HTTP is allowed only on loopback.
    assert "http://" in fleet.fails("setting", "set", PROVIDER_HOSTS, "http://issuer.invalid")

    port, guard = reserve_ports()
    with guard:
        allow_identity_providers(fleet, f"http://127.0.0.1:{port}", "issuer.invalid")
        account.run(*script("clients/web_identity"), port)
