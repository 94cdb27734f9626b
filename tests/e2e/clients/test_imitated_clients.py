"""boto3 sends the sequences of requests that other products send."""

import pytest
from support.tools import script

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint, pytest.mark.any_fleet]


@pytest.mark.parametrize("product", ["veeam", "commvault", "kopia", "velero", "restic", "barman"])
def test_requests_of_backup_product_succeed(account, product):
    account.run(*script("clients/versions"), product)


@pytest.mark.parametrize("product", ["restic", "velero", "vault"])
def test_requests_of_product_succeed_with_encryption(account, product):
    account.run(*script("clients/encryption"), product)
