"""The statement with which the testers end."""

from __future__ import annotations

import re
from typing import Final

INSPECT: Final = "INSPECT DATABASE"


def can_inspect(version: str) -> bool:
    """Whether the txndb with this `version()` has INSPECT. The testers also run against older releases."""
    release = re.search(r"txndb (\d+)\.(\d+)", version)
    assert release, version
    return (int(release[1]), int(release[2])) >= (0, 17)
