"""Tests of client encodings other than UTF-8."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest

from txndb.tools.localcluster import LocalCluster


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with LocalCluster(tmp_path_factory.mktemp("encoding"), 1) as cluster:
        yield cluster.nodes[0].url


@pytest.mark.process
@pytest.mark.parametrize(
    ("encoding", "codec", "word"), [("LATIN1", "latin-1", "é"), ("KOI8R", "koi8-r", "д")]
)
def test_client_encoding_applies_to_queries_parameters_results_errors_and_copy(
    url: str, encoding: str, codec: str, word: str
) -> None:
    with psycopg.connect(url, client_encoding=encoding, autocommit=True) as client:
        assert client.execute("SHOW client_encoding").fetchone() == (encoding,)
        cursor = client.execute(f"SELECT '{word}' AS \"{word}x\", length('{word}')")
        assert cursor.description is not None and cursor.description[0].name == f"{word}x"
        assert cursor.fetchone() == (word, 1)
        query = "SELECT %s::text, %b::text, octet_length(%s::text), %s::bytea"
        for binary in (False, True):
            answer = client.execute(query, (word, word, word, b"\xe9\xc3"), binary=binary).fetchone()
            assert answer == (word, word, 2, b"\xe9\xc3")
        with pytest.raises(psycopg.errors.UntranslatableCharacter):
            client.execute("SELECT chr(8364)")
        with pytest.raises(psycopg.errors.UndefinedColumn, match=f'column "{word}" does not exist'):
            client.execute(f"SELECT {word}")

        client.execute("CREATE TABLE t (a text)")
        with client.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write(f"{word}\n".encode(codec))
        with client.cursor().copy("COPY t TO STDOUT") as out:
            assert b"".join(bytes(piece) for piece in out) == f"{word}\n".encode(codec)
        client.execute("SET client_encoding = 'UTF8'")
        assert client.execute("SELECT a FROM t").fetchone() == (word,)
        client.execute("DROP TABLE t")
