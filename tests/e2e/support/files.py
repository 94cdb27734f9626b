"""Creates and compares the files that clients upload."""

import hashlib
import os

MIB = 1 << 20
NAMES = ("plain", "with space", "grüße+&=%25", "semi;colon,comma")


def write_file(path, size):
    """Writes random bytes, and returns the path."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        for offset in range(0, size, MIB):
            file.write(os.urandom(min(MIB, size - offset)))
    return path


def write_tree(root, count):
    """Writes small files in nested directories, and returns the root. One is empty, and most names need escaping."""
    for index in range(count):
        name = NAMES[index % len(NAMES)]
        write_file(root / f"dir-{index % 20:02}/sub-{index % 3}/{name}-{index}", index * 37 % 3000)
    return root


def checksum(path):
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def checksums(root):
    """The checksums of all files below `root`, by relative path."""
    return {str(path.relative_to(root)): checksum(path) for path in root.rglob("*") if path.is_file()}
