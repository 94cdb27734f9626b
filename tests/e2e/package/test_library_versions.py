"""The program must not need newer libraries than the image on AWS has."""

import platform

import pytest
from support.tools import REPOSITORY, run_tool

CHECK = REPOSITORY / "deploy/package/check-libraries"


def program_that_needs(version, directory):
    (directory / "library.c").write_text("int function(void) { return 0; }")
    (directory / "library.map").write_text(f"{version} {{ global: function; }};")
    (directory / "program.c").write_text("int function(void); int start(void) { return function(); }")
    script = """
        cc -shared -nostdlib -Wl,--version-script=library.map -o library.so library.c
        cc -nostdlib -Wl,--entry=start -o program program.c ./library.so
    """
    run_tool("sh", "-ec", script, home=directory, cwd=directory)
    return directory / "program"


@pytest.mark.parametrize("version", ["GLIBC_2.4", "GLIBC_2.34", "GLIBCXX_3.4.33"])
def test_version_that_the_image_has_is_accepted(version, scratch):
    run_tool(CHECK, program_that_needs(version, scratch), home=scratch)


@pytest.mark.parametrize("version", ["GLIBC_2.35", "GLIBCXX_3.4.34", "GLIBC_ABI_DT_RELR", "GLIBC_PRIVATE"])
def test_version_that_the_image_lacks_is_reported(version, scratch):
    process = run_tool(CHECK, program_that_needs(version, scratch), home=scratch, check=False)
    assert process.returncode == 1 and f"needs {version}," in process.stderr


def test_file_that_is_no_program_fails_the_check(scratch):
    assert run_tool(CHECK, CHECK, home=scratch, check=False).returncode != 0


@pytest.mark.skipif(platform.libc_ver() != ("glibc", "2.36"), reason="builds for AWS are made on Debian 12")
def test_program_fits_the_image(unpackaged_programs, scratch):
    run_tool(CHECK, f"{unpackaged_programs}/bulkhead", home=scratch)
