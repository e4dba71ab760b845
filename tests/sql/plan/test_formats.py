"""EXPLAIN gives one tree in every format."""

from __future__ import annotations

from xml.etree import ElementTree

import txndb


def test_formats() -> None:
    with txndb.connect() as conn:
        conn.execute("CREATE TABLE t (a int PRIMARY KEY, b text)")
        json, yaml, xml = (
            conn.execute(
                f"EXPLAIN (ANALYZE, FORMAT {form}) SELECT * FROM t WHERE b < '&' ORDER BY b"
            ).fetchall()[0][0]
            for form in ("json", "yaml", "xml")
        )
    plan = json[0]["Plan"]
    assert (plan["Node Type"], plan["Sort Key"]) == ("Sort", ["b"])
    assert yaml.startswith('- Plan: \n    Node Type: "Sort"\n')
    assert ElementTree.fromstring(xml).findtext(".//{*}Plans/{*}Plan/{*}Relation-Name") == "t"
