"""Both halves of SCRAM against each other, and the brake."""

import asyncio

import pytest

from txndb.client import OperationalError
from txndb.client.passwords import Login
from txndb.errors import ProtocolError, SqlError
from txndb.server.access.scram import Exchange
from txndb.server.access.throttle import LoginThrottle
from txndb.sql.catalog.acl.verifiers import Verifier

VERIFIER = Verifier.of("sesame", b"salt", 1)


def begun(seen=b"certificate", offer=None):
    server, login = Exchange(VERIFIER, b"certificate"), Login("ann", "sesame", seen)
    return server, login, login.answer(11, server.challenge(login.answer(10, offer or server.offer())))


def test_a_proof_holds_for_one_connection_to_one_certificate():
    server, _, proof = begun(seen=b"another")
    with pytest.raises(SqlError, match="binding check failed"):
        server.confirm(proof)
    with pytest.raises(SqlError, match="negotiation error"):
        begun(offer=b"SCRAM-SHA-256\0\0")
    with pytest.raises(ProtocolError):
        server.confirm(begun()[2])


def test_messages_cut_short_are_malformed():
    server, login, proof = begun()
    assert server.confirm(proof)
    for step, message in ((server.confirm, proof), (server.challenge, login.answer(10, server.offer()))):
        for end in range(len(message)):
            with pytest.raises(ProtocolError):
                step(message[:end])


@pytest.mark.parametrize("code", [0, 12])
def test_a_server_cannot_skip_its_proof(code):
    login = Login("ann", "sesame")
    login.answer(10, b"SCRAM-SHA-256\0\0")
    with pytest.raises(OperationalError, match="does not know the password"):
        login.answer(code, b"")


@pytest.mark.parametrize("code", [3, 5, 10, 11])
def test_no_password_leaves_unbound_where_binding_is_required(code):
    with pytest.raises(OperationalError, match="channel_binding"):
        Login("ann", "sesame", b"certificate", "require").answer(code, b"SCRAM-SHA-256\0\0")


def test_many_connections_get_no_more_verdicts_than_one():
    async def story():
        brake = LoginThrottle()
        tries = [("a", "ann", False)] * 5 + [("a", "ann", True), ("a", "bob", True), ("b", "ann", True)]
        tries += [("c", str(number), False) for number in range(21)]
        tasks = [
            asyncio.create_task(brake.wait_for_turn(host, user, correct=right)) for host, user, right in tries
        ]
        await asyncio.sleep(0)
        return [number for number, task in enumerate(tasks) if not task.done()]

    with asyncio.Runner() as runner:
        runner.get_loop().time = lambda: 1000.0
        assert runner.run(story()) == [3, 4, 5, 28]
