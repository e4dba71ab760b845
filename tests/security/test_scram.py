"""SCRAM exchanges between the client and server implementations, and the throttling of failed logins."""

import asyncio

import pytest

from txndb.client import OperationalError
from txndb.client.passwords import Login
from txndb.exceptions import ProtocolError, SqlError
from txndb.server.access.scram import Exchange
from txndb.server.access.throttle import LoginThrottle
from txndb.sql.catalog.acl.verifiers import Verifier

VERIFIER = Verifier.of("sesame", b"salt", 1)


def start_exchange(seen=b"certificate", offer=None):
    server, login = Exchange(VERIFIER, b"certificate"), Login("ann", "sesame", seen)
    return server, login, login.answer(11, server.challenge(login.answer(10, offer or server.offer())))


def test_scram_proof_is_bound_to_its_connection_and_server_certificate():
    server, _, proof = start_exchange(seen=b"another")
    with pytest.raises(SqlError, match="binding check failed"):
        server.confirm(proof)
    with pytest.raises(SqlError, match="negotiation error"):
        start_exchange(offer=b"SCRAM-SHA-256\0\0")
    with pytest.raises(ProtocolError):
        server.confirm(start_exchange()[2])


def test_truncated_scram_messages_raise_a_protocol_error():
    server, login, proof = start_exchange()
    assert server.confirm(proof)
    for step, message in ((server.confirm, proof), (server.challenge, login.answer(10, server.offer()))):
        for end in range(len(message)):
            with pytest.raises(ProtocolError):
                step(message[:end])


@pytest.mark.parametrize("code", [0, 12])
def test_client_rejects_a_server_that_skips_its_scram_proof(code):
    login = Login("ann", "sesame")
    login.answer(10, b"SCRAM-SHA-256\0\0")
    with pytest.raises(OperationalError, match="did not prove that it knows the password"):
        login.answer(code, b"")


@pytest.mark.parametrize("code", [3, 5, 10, 11])
def test_client_requiring_channel_binding_refuses_other_authentication_methods(code):
    with pytest.raises(OperationalError, match="channel_binding"):
        Login("ann", "sesame", b"certificate", "require").answer(code, b"SCRAM-SHA-256\0\0")


def test_parallel_connections_do_not_bypass_the_login_throttle():
    async def scenario():
        throttle = LoginThrottle()
        tries = [("a", "ann", False)] * 5 + [("a", "ann", True), ("a", "bob", True), ("b", "ann", True)]
        tries += [("c", str(number), False) for number in range(21)]
        tasks = [
            asyncio.create_task(throttle.wait_for_turn(host, user, correct=right))
            for host, user, right in tries
        ]
        await asyncio.sleep(0)
        return [number for number, task in enumerate(tasks) if not task.done()]

    with asyncio.Runner() as runner:
        runner.get_loop().time = lambda: 1000.0
        assert runner.run(scenario()) == [3, 4, 5, 28]
