"""Tests of subscription connection strings, password redaction and malformed messages."""

import struct

import pytest
from msgspec.structs import replace
from psycopg.conninfo import conninfo_to_dict

from txndb.client.target import parse_target
from txndb.exceptions import ProtocolError, SqlError
from txndb.migrate.address import connection_string
from txndb.sql.session.shared.redaction import fingerprint, for_log
from txndb.sql.subscriptions.conninfo import Conninfo
from txndb.sql.subscriptions.pgoutput import parse_message


@pytest.mark.parametrize(
    "text",
    [
        r" host = a,b port=1,2 user='a \'b' password=sesame\ x dbname=c\\d",
        "postgresql://a%40b:sesame+%2F@[::1]:5,b:6/d%20b?sslmode=require&application_name=a+b",
        "postgres://?host=a&user=b&sslpassword=sesame",
        "postgres://a:1?sesame=b@c/d?target_session_attrs=read-write&sslmode=allow",
    ],
)
def test_connection_string_is_parsed_as_in_libpq(text):
    conninfo = Conninfo(text)
    assert conninfo.values == conninfo_to_dict(text)
    assert "sesame" not in conninfo.without_secrets
    assert conninfo_to_dict(conninfo.without_secrets) | conninfo.secrets == conninfo.values


def test_url_without_a_path_can_have_several_at_signs_in_its_parameters():
    url = "postgresql://host:5?user=me@example.com&password=a@b"
    assert (parse_target(url).user, parse_target(url).password) == ("me@example.com", "a@b")
    assert Conninfo(url).values == {"host": "host", "port": "5", "user": "me@example.com", "password": "a@b"}


def test_plus_in_a_parameter_is_a_space_only_for_the_driver():
    url = "postgresql://me:a+b@host/db"
    assert parse_target(url).password == Conninfo(url).secrets["password"] == "a+b"
    assert parse_target(f"{url}?password=c+d").password == "c d"
    assert Conninfo(f"{url}?password=c+d").secrets["password"] == "c+d"


@pytest.mark.parametrize(
    "parameters",
    [
        "password=a+'b%2B&target_session_attrs=primary&sslmode=allow",
        "sslmode=require&sslnegotiation=direct&sslsni=0&sslcertmode=disable&sslcrldir=lists",
        "ssl_min_protocol_version=TLSv1.3&ssl_max_protocol_version=TLSv1.3&channel_binding=require",
    ],
)
def test_subscription_reads_the_drivers_address_as_the_driver_does(parameters):
    target = parse_target(f"txndb://me@one,[::1]:5/db?{parameters}")
    conninfo = Conninfo(connection_string(target, with_secrets=True))
    assert tuple(address[:2] for address in conninfo.addresses) == target.hosts
    assert conninfo.addresses == Conninfo("txndb://me@one,[::1]:5/db").addresses
    assert parse_target(conninfo.without_secrets) == replace(target, password="")
    assert conninfo.secrets.get("password", "") == target.password


@pytest.mark.parametrize(
    "text",
    [
        *("user=a", "host=a", "host=/tmp user=a", "postgres://a:b@sesame@c/d", "postgres://a:sesame/x@c/d"),
        *(f"host=a user=b {rest}" for rest in ("passfile=x", "port=1,2", "port=sesame", "sslmode=sesame")),
        *(f"host=a user=b password={rest}" for rest in ("open sesame", "'sesame")),
    ],
)
def test_invalid_connection_string_error_does_not_reveal_the_password(text):
    with pytest.raises(SqlError, match="invalid connection string") as caught:
        Conninfo(text)
    assert "sesame" not in caught.value.message


@pytest.mark.parametrize(
    "connection", ["'password=sesame'", "'password='sesame''", '"password=sesame"', "/**/ sesame", "'sesame"]
)
def test_logs_and_statistics_hide_even_a_misquoted_connection_string(connection):
    for verb in ("CREATE", "ALTER"):
        statement = f"{verb} SUBSCRIPTION s CONNECTION {connection} PUBLICATION p"
        assert "sesame" not in for_log(statement) + fingerprint(statement)


@pytest.mark.parametrize(
    "payload",
    [
        struct.pack("!cQqI", b"B", 1, 2, 3),
        struct.pack("!cBQQq", b"C", 0, 1, 2, 3),
        struct.pack("!cIBII", b"T", 2, 0, 7, 8),
        b"R\0\0\0\7public\0t\0d\0\1\1k\0" + bytes(8),
        b"U\0\0\0\7K\0\2t\0\0\0\1anN\0\2ut\0\0\0\2bc",
        b"D\0\0\0\7O\0\1n",
    ],
)
def test_replication_message_of_the_wrong_length_is_a_protocol_error(payload):
    assert parse_message(payload) is not None
    for damaged in (payload + b"\0", *(payload[:length] for length in range(len(payload)))):
        with pytest.raises(ProtocolError):
            parse_message(damaged)
