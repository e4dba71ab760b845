"""The generated reference pages agree with the code."""

import re
from pathlib import Path

import pytest

from tests.docs.reference import PAGES
from tests.support.golden import check_golden_file
from txndb.server.metrics import DESCRIPTIONS

ROOT = Path(__file__).parents[2]


@pytest.mark.golden
@pytest.mark.parametrize("name", PAGES)
def test_generated_page_matches_its_golden_file(name):
    path, text = ROOT / f"docs/{name}.md", PAGES[name]()
    check_golden_file(path, text)


@pytest.mark.slow
def test_every_metric_is_described_and_every_description_has_a_metric():
    sources = (path for path in (ROOT / "txndb").rglob("*.py") if path.name != "metrics.py")
    text = "".join(path.read_text("utf-8") for path in sources)
    names = re.findall(r'"((?:txndb_\w+|process_\w+_(?:bytes|total)))": ', text)
    names += re.findall(r'(?:labeled|samples)\("(txndb_\w+)"', text)
    assert set(names) == set(DESCRIPTIONS)
