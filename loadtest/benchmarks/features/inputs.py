"""The data sets of the benchmarks. Those with real data are prepared once and then cached."""

import filecmp
import functools
import gzip
import os
import random
import re
import shutil
import tempfile
from pathlib import Path

from measure import MIB, run

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "bulkhead/benchmarks")
DUMPS = 30


def cached(prepare):
    """Decorates a function that fills a directory. The decorated function returns that directory."""

    @functools.wraps(prepare)
    def directory():
        place = CACHE / prepare.__name__
        if not place.exists():
            partial = place.with_suffix(".partial")
            if partial.exists():
                shutil.rmtree(partial)
            partial.mkdir(parents=True)
            prepare(partial)
            partial.rename(place)
        return place

    return directory


def files(tree):
    return sorted(path.relative_to(tree) for path in tree.rglob("*") if path.is_file() and not path.is_symlink())


@cached
def trees(place):
    """`1` and `2` are the two oldest versions of the Linux headers that Debian still offers."""
    found = run("apt-cache", "search", "--names-only", "^linux-headers-.*-common$")
    packages = sorted((line.split()[0] for line in found.splitlines()), key=lambda name: [int(n) for n in re.findall(r"\d+", name)])[:2]
    assert len(packages) == 2, "apt offers fewer than two versions of linux-headers-*-common; run `apt-get update`"
    for version, package in zip("12", packages, strict=True):
        with tempfile.TemporaryDirectory(dir=place) as work:
            run("apt-get", "download", package, cwd=work)
            run("dpkg-deb", "--extract", *Path(work).glob("*.deb"), work)
            Path(work, "usr/src", package).rename(place / version)
    (place / "description").write_text(" and ".join(packages))


@cached
def images(place):
    """`1` is an ext4 image of the first tree. In `2`, 1% of the files are replaced, preferably those that differ in the second tree."""
    old, new = trees() / "1", trees() / "2"
    run("mke2fs", "-q", "-t", "ext4", "-b", 4096, "-N", 12_000, "-O", "^has_journal", "-d", old, place / "1", "96M")
    shutil.copy(place / "1", place / "2")
    names = sorted(set(files(old)) & set(files(new)))
    random.Random(1).shuffle(names)
    names.sort(key=lambda name: filecmp.cmp(old / name, new / name, shallow=False))
    replaced = names[: len(names) // 100 + 1]
    script = "".join(f'cd /{name.parent}\nrm {name.name}\nwrite "{new / name}" {name.name}\n' for name in replaced)
    run("debugfs", "-w", "-f", "-", place / "2", input=script)
    # debugfs exits with 0 even if a command fails.
    run("e2fsck", "-fn", place / "2")
    for name in replaced:
        assert run("debugfs", "-R", f"cat /{name}", place / "2") == (new / name).read_text(), f"debugfs did not replace {name}"


@cached
def tars(place):
    """`1` is a tar file of the first tree, and `2` has 300 kB inserted at the front."""
    run("tar", "--sort=name", "--mtime=@0", "-cf", place / "1", "-C", trees() / "1", ".")
    (place / "2").write_bytes(random.Random(1).randbytes(300_000) + (place / "1").read_bytes())


@cached
def dumps(place):
    """Plain dumps of a pgbench database, 100 transactions apart. `1` and `2` are the first two, and `dump` returns any of them."""
    programs = Path(run("pg_config", "--bindir").strip())
    # PostgreSQL does not run as root.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as work:
        if user:
            shutil.chown(work, user)

        def postgres(program, *words):
            return run(programs / program, *words, user=user, cwd=work, env={"PGHOST": work, "PGDATA": "data", "PGDATABASE": "postgres"})

        postgres("initdb", "--no-sync")
        postgres("pg_ctl", "start", "-l", "log", "-o", f"-k {work} -c listen_addresses= -c fsync=off -c autovacuum=off")
        try:
            postgres("pgbench", "--initialize", "--scale=5")
            for version in range(1, DUMPS + 1):
                plain = postgres("pg_dump").encode()
                (place / f"{version}.gz").write_bytes(gzip.compress(plain, 1))
                if version <= 2:
                    (place / str(version)).write_bytes(plain)
                postgres("pgbench", "--no-vacuum", "--transactions=100", f"--random-seed={version}")
        finally:
            postgres("pg_ctl", "stop")


def dump(version):
    return gzip.decompress((dumps() / f"{version}.gz").read_bytes())


def small_files(place, count):
    """Distinct files of 100 bytes, a thousand in each directory."""
    source = random.Random(count)
    for number in range(count):
        directory = place / f"directory-{number // 1000}"
        if number % 1000 == 0:
            directory.mkdir()
        (directory / f"file-{number}").write_bytes(source.randbytes(100))


def sparse_file(place, mib):
    """One file in which every 64 MiB begin with 1 MiB of random data."""
    source = random.Random(mib)
    with (place / "image").open("wb") as file:
        for at in range(0, mib, 64):
            file.seek(at * MIB)
            file.write(source.randbytes(MIB))
        file.truncate(mib * MIB)
