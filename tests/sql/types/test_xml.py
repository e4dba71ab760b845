"""XML values read nothing outside themselves, and the work on them is bounded or can be interrupted."""

import pytest

from tests.support.sql.harness import error_of, new_session, rows, run_async
from txndb.exceptions import SqlError, TxndbError
from txndb.sql.types import xmltext
from txndb.sql.types.binio import binary_decoder
from txndb.sql.types.core import XML
from txndb.sql.types.xpath import pathtext
from txndb.sql.types.xpath.tree import tree_of

DOUBLINGS = [f'<!ENTITY e{n + 1} "&e{n};&#38;e{n};">' for n in range(30)]
REFUSED = {
    "doubling": (f'<!DOCTYPE a [<!ENTITY e0 "">{"".join(DOUBLINGS)}]><a>&e30;</a>', "2200M"),
    "forward": (f'<!DOCTYPE a [{"".join(DOUBLINGS[::-1])}<!ENTITY e0 "x">]><a b="&e30;"/>', "2200M"),
    "repeated": (f'<!DOCTYPE a [<!ENTITY e "{"x" * 2000}">]><a>{"&e;" * 2000}</a>', "2200M"),
    "circular": ('<!DOCTYPE a [<!ENTITY e "&e;">]><a>&e;</a>', "2200M"),
    "deep": ("<a>" * 300 + "</a>" * 300, "2200M"),
    "declarations": (f"<!DOCTYPE a [{'<!ATTLIST a b CDATA #IMPLIED>' * 1001}]><a/>", "54000"),
    "long tag": (f'<a b="{"x" * 2 * xmltext.MARKUP_BYTES_MAX}"/>', "54000"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_document_beyond_a_limit_is_refused(name):
    document, code = REFUSED[name]
    with pytest.raises(TxndbError) as raised:
        xmltext.checked(document, is_document=True)
    assert raised.value.code == code


def test_long_text_is_not_limited():
    long = "x" * 2 * xmltext.MARKUP_BYTES_MAX
    assert tree_of(f"<a>{long}<![CDATA[{long}]]></a>").string_value(0) == long * 2


def test_external_entities_are_not_read(tmp_path):
    (tmp_path / "text").write_text("outside")
    (tmp_path / "dtd").write_text('<!ENTITY e "outside">')
    for dtd in (
        f'[<!ENTITY e SYSTEM "{tmp_path}/text">]',
        f'SYSTEM "{tmp_path}/dtd"',
        f'[<!ENTITY % p SYSTEM "{tmp_path}/dtd">%p;]',
    ):
        assert tree_of(f"<!DOCTYPE a {dtd}><a>&e;</a>").string_value(0) == ""


def test_binary_input_is_in_its_declared_encoding():
    document = '<?xml version="1.0" encoding="ISO-8859-1"?><é/>'
    assert binary_decoder(XML)(document.encode("latin-1")) == document
    with pytest.raises(SqlError, match="invalid XML content"):
        binary_decoder(XML)(b"<")


@pytest.mark.slow
def test_long_work_can_be_canceled():
    async def run():
        session = await new_session()
        await session.execute("CREATE TABLE t AS SELECT ('<a>' || repeat('<b/>', 500) || '</a>')::xml AS x")
        await session.execute("CREATE TABLE long AS SELECT repeat('<b/>', 900000) AS v")
        await session.execute("SET statement_timeout = '50ms'")
        for query in (
            "SELECT 1 FROM t WHERE xpath_exists('//*[//*[//*[//*]]]', x)",
            f"SELECT xpath('//*[//*[//*[//*]]]', '<a>{'<b/>' * 500}</a>')",
            "SELECT v::xml FROM long",
        ):
            assert (await error_of(session, query)).code == "57014"

    run_async(run())


def test_nesting_of_a_path_is_limited():
    async def run():
        session = await new_session()
        depth = pathtext.NESTING_MAX - 1
        path = "/a[0 or 1 and 0 != 0 < 1 + 1 * -" * depth + "1" + "]" * depth
        assert await rows(session, f"SELECT xpath_exists('{path}', '<a>0</a>')") == [(False,)]
        assert (await error_of(session, f"SELECT xpath('({path})', '<a/>')")).code == "54001"

    run_async(run())


def test_long_document_may_have_tags_that_span_several_pieces():
    document = f'<a>{"x" * 2 * xmltext.MARKUP_BYTES_MAX}<b c="{"x" * 400_000}"/></a>'
    assert xmltext.is_well_formed(document, is_document=True)


@pytest.mark.parametrize(
    "targets",
    ["count(DISTINCT x)", "count(DISTINCT ARRAY[x])", "rank() OVER (PARTITION BY x)", "DISTINCT ON (x) 1"],
)
def test_xml_cannot_be_grouped_where_json_can(targets):
    async def run():
        session = await new_session()
        assert (await error_of(session, f"SELECT {targets} FROM (SELECT '1'::xml) t (x)")).code == "42883"
        assert await rows(session, f"SELECT {targets} FROM (SELECT '1'::json) t (x)") == [(1,)]

    run_async(run())
