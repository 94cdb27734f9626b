"""Turns the patches into run-time switches, so that one build contains every planted bug.

Each function that a patch changes gets the body `if BULKHEAD_MUTANT is NAME { patched body } else { original body }`.
Functions are found by the indentation that rustfmt gives them.
"""

import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

MUTANTS = Path(__file__).resolve().parent
ROOT = MUTANTS.parents[1]
VARIABLE = "BULKHEAD_MUTANT"

FUNCTION = re.compile(
    r"""
    ^(?P<indent>\ *)(?:pub\S*\ |pub\(in\ \S+\ )?(?:async\ )?fn\ (?:.*[^;{}\n]\n)*?.*\{\n
    (?P<body>(?:.*\n)*?)
    (?P=indent)\}$
    """,
    re.MULTILINE | re.VERBOSE,
)


class PatchError(Exception):
    """A patch cannot be turned into a switch."""


def split(source: str) -> list[str]:
    """Splits Rust source into parts. Those with an odd index are the bodies of functions."""
    parts = []
    position = 0
    for function in FUNCTION.finditer(source):
        parts += [source[position : function.start("body")], function["body"]]
        position = function.end("body")
    return [*parts, source[position:]]


def patched_sources(patch: Path) -> dict[str, str]:
    paths = re.findall(r"^\+\+\+ b/(\S+)", patch.read_text(), re.MULTILINE)
    with tempfile.TemporaryDirectory() as directory:
        for path in paths:
            if (ROOT / path).exists():
                copy = Path(directory, path)
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_text((ROOT / path).read_text())

        applied = subprocess.run(["git", "apply", "-C1", "--quiet", patch], cwd=directory, check=False)
        if applied.returncode != 0:
            raise PatchError(f"{patch.name} does not apply; update it to match the code")
        return {path: Path(directory, path).read_text() for path in paths}


def changed_bodies(patch: Path) -> dict[tuple[str, int], str]:
    """Returns the patched bodies by their file and their index in its parts."""
    bodies: dict[tuple[str, int], str] = {}
    for path, source in patched_sources(patch).items():
        original = split((ROOT / path).read_text())
        patched = split(source)
        if original[::2] != patched[::2]:
            raise PatchError(f"{patch.name} changes {path} outside a function body; move the change into one")
        bodies |= {(path, index): body for index, body in enumerate(patched) if body != original[index]}
    return bodies


def branch(name: str, body: str) -> str:
    # Some of the functions are too hot to read the environment in each call.
    lookup = f'std::env::var("{VARIABLE}").is_ok_and(|name| name == "{name}")'
    cache = f"static IS_PLANTED: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {lookup});"
    return f"if {{ {cache} *IS_PLANTED }} {{\n{body}}} else "


def switched_sources() -> dict[str, str]:
    """Returns the new text of each file that any patch changes. Exits if a patch is unusable."""
    branches: dict[str, dict[int, str]] = defaultdict(lambda: defaultdict(str))
    errors = []
    for patch in sorted(MUTANTS.glob("*.patch")):
        try:
            for (path, index), body in changed_bodies(patch).items():
                branches[path][index] += branch(patch.stem, body)
        except PatchError as error:
            errors.append(str(error))
    if errors:
        sys.exit("\n".join(errors))

    sources = {}
    for path, functions in branches.items():
        parts = split((ROOT / path).read_text())
        for index, planted in functions.items():
            parts[index] = f"{planted}{{\n{parts[index]}}}\n"
        sources[path] = "".join(parts)
    return sources
