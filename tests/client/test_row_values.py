"""Rows and arrays that contain user-defined types cross the wire as they do in PostgreSQL."""

import struct

import psycopg
import pytest

pytestmark = pytest.mark.process


@pytest.fixture
def client(node_url):
    with psycopg.connect(node_url) as connection, connection.transaction(force_rollback=True):
        connection.execute(
            "CREATE TYPE shade AS ENUM ('dark'); CREATE DOMAIN amount AS int; CREATE TYPE wallet AS (cash amount)"
        )
        yield connection


def test_anonymous_row_shows_enum_labels_and_object_names(client):
    row = client.execute("SELECT ROW('dark'::shade, 'shade'::regtype), ARRAY[ROW('dark'::shade)]").fetchone()
    assert row == (("dark", "shade"), [("dark",)])
    assert client.execute("SELECT ROW('dark'::shade)", binary=True).fetchone() == ((b"dark",),)


def test_binary_row_has_the_oid_of_its_fields_domain(client):
    query = "SELECT 'amount'::regtype::oid, ROW(7)::wallet, ROW(ROW(7)::wallet)"
    oid, wallet, (nested,) = client.execute(query, binary=True).fetchone()
    assert wallet == nested == struct.pack("!iIii", 1, oid, 4, 7)


def test_binary_input_may_have_the_type_oids_of_another_server(client):
    foreign_oid = 16_400
    wallet = struct.pack("!iIii", 1, foreign_oid, 4, 7)
    array_header = struct.pack("!iiIiii", 1, 0, foreign_oid, 1, 1, 4)
    client.execute("CREATE TABLE loaded (w wallet, s shade[], a amount[])")
    with client.cursor().copy("COPY loaded FROM STDIN (FORMAT binary)") as copy:
        copy.write_row((wallet, array_header + b"dark", array_header + struct.pack("!i", 8)))
    assert client.execute("SELECT loaded::text FROM loaded").fetchone() == ('("(7)",{dark},{8})',)
