"""Some of the client tests, with the root credentials of a standalone server. `make release-e2e` repeats the others."""

from clients import test_aws_cli, test_imitated_clients, test_libraries, test_sync_tools


def test_aws_cli_copies_objects(server, scratch):
    test_aws_cli.test_aws_cli_copies_small_and_large_objects_up_and_down(server.root(), scratch)


def test_s3cmd_manages_a_bucket(server, scratch):
    test_sync_tools.test_s3cmd_puts_lists_gets_and_deletes(server, server.root(), scratch)


def test_javascript_sdk_manages_objects(server):
    test_libraries.test_javascript_sdk_stores_lists_and_deletes_objects(server.root(), "three")


def test_backup_product_uses_versions_and_locks(server):
    test_imitated_clients.test_requests_of_backup_product_succeed(server.root(), "veeam")
