"""How `bench/client_suites.py` prepares a suite's source."""

import importlib
import shutil


def test_run_does_not_see_what_the_previous_one_left_behind(tmp_path, monkeypatch, pytestconfig):
    monkeypatch.syspath_prepend(pytestconfig.rootpath / "bench")
    suites = importlib.import_module("client_suites")
    source = tmp_path / "sources" / f"django-{suites.VERSIONS['django']}"
    (source / "tests").mkdir(parents=True)
    shutil.make_archive(str(source), "gztar", source.parent, source.name)
    (source / "cache").mkdir()
    assert list(suites.Workspace(tmp_path)._download("django").iterdir()) == [source / "tests"]
