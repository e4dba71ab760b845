"""Disk images with ext4, which tests mount to try encrypted data directories."""

import base64
import os
import subprocess
from contextlib import contextmanager

from tests.support.skips import Capability, require

IMAGE_BYTES = 8 << 30
"""The image is sparse."""


@contextmanager
def mounted_image(directory, features="encrypt"):
    """Create the file system `directory/image`, and yield the directory at which it is mounted."""
    require(Capability.ENCRYPTED_DISKS)
    image = directory / "image"
    mount_point = directory / "disk"
    mount_point.mkdir()
    image.touch()
    os.truncate(image, IMAGE_BYTES)
    subprocess.run(["mkfs.ext4", "-q", "-O", features, "-E", "lazy_journal_init", image], check=True)
    subprocess.run(["mount", "-o", "loop,noinit_itable", image, mount_point], check=True)
    try:
        yield mount_point
    finally:
        subprocess.run(["umount", "--lazy", mount_point], check=True)


def count_in_image(mount_point, text):
    """Return how often a text occurs in the raw image, after everything has been written to it."""
    subprocess.run(["sync", "--file-system", mount_point], check=True)
    count = 0
    with open(mount_point.with_name("image"), "rb") as image:
        end = 0
        while end < IMAGE_BYTES:
            try:
                start = os.lseek(image.fileno(), end, os.SEEK_DATA)
            except OSError:
                break  # Only a hole follows.
            end = os.lseek(image.fileno(), start, os.SEEK_HOLE)
            count += os.pread(image.fileno(), end - start, start).count(text)
    return count


def new_key():
    return base64.b64encode(os.urandom(32)).decode()


def write_keys(path, *keys):
    path.touch(0o600)
    path.write_text("".join(f"{key}\n" for key in keys))
    return path
