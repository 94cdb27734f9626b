"""apt must see each new package as an upgrade."""

from itertools import pairwise

from support.tools import REPOSITORY, run_tool

# Earlier packages have versions of the form RELEASE+BUILD_ID.
OLD_VERSIONS = ["0.1.0+999999999999", "0.1.0+ffffffffffff"]


def commit(tree, date):
    """Replaces the only commit, so that there is no history, as in a clone of depth 1."""
    script = """
        git init --quiet
        touch Cargo.toml
        git add Cargo.toml
        git update-ref -d HEAD
        git -c user.name=test -c user.email=test@localhost commit --quiet --no-gpg-sign --message test
    """
    run_tool("sh", "-ec", script, home=tree, cwd=tree, env={"GIT_COMMITTER_DATE": date})


def version(tree, release, build_id, built_at):
    env = {"SOURCE_DATE_EPOCH": str(built_at)}
    process = run_tool(REPOSITORY / "deploy/package/version", release, build_id, home=tree, cwd=tree, env=env)
    return process.stdout.strip()


def test_package_is_newer_than_versions_in_the_old_format(deb, scratch):
    packaged = run_tool("dpkg-deb", "--field", deb, "Version", home=scratch).stdout.strip()
    for old in OLD_VERSIONS:
        run_tool("dpkg", "--compare-versions", packaged, "gt", old, home=scratch)


def test_rebuilds_later_commits_and_later_releases_are_upgrades(scratch):
    commit(scratch, "2024-01-01T20:00:00+09:00")
    versions = [
        OLD_VERSIONS[-1],
        version(scratch, "0.1.0", "eeeeeeeeeeee", built_at=8),
        version(scratch, "0.1.0", "dddddddddddd", built_at=9),
    ]
    commit(scratch, "2024-01-01T04:00:00-08:00")
    versions += [
        version(scratch, "0.1.0", "cccccccccccc", built_at=3),
        version(scratch, "0.2.0-rc.1", "bbbbbbbbbbbb", built_at=2),
        version(scratch, "0.2.0", "aaaaaaaaaaaa", built_at=1),
    ]

    for older, newer in pairwise(versions):
        run_tool("dpkg", "--compare-versions", newer, "gt", older, home=scratch)


def test_source_archive_has_the_version_of_its_commit(scratch):
    commit(scratch, "2024-01-01T04:00:00-08:00")
    run_tool("sh", "-ec", "git archive --prefix exported/ HEAD | tar -x", home=scratch, cwd=scratch)

    expected = version(scratch, "0.2.0", "aaaaaaaaaaaa", built_at=1)
    assert version(scratch / "exported", "0.2.0", "aaaaaaaaaaaa", built_at=1) == expected
