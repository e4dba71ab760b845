"""The real `OutgoingSocket`: a TCP connection, with optional TLS."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping
from typing import Final

from txndb.host import silence
from txndb.text.files import FileError
from txndb.tls.client import ClientTls
from txndb.tls.tunnel import Tunnel, reason_of

RECEIVE_BYTES: Final = 64 * 1024
UNSENT_BYTES_MAX: Final = 4 * 1024 * 1024
UNANSWERED_PROBES_MAX: Final = 10


class TcpSocket:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._tunnel: Tunnel | None = None

    @classmethod
    async def open(cls, host: str, port: int) -> TcpSocket:
        try:
            reader, writer = await asyncio.open_connection(host, port)
        except ValueError:
            raise ConnectionError(f"invalid host name {host!r}") from None
        silence.keep_probing(writer.get_extra_info("socket"), UNANSWERED_PROBES_MAX)
        return cls(reader, writer)

    async def receive(self) -> bytes:
        while received := await self._reader.read(RECEIVE_BYTES):
            if data := received if self._tunnel is None else self._tunnel.decrypt(received):
                return data
        return b""

    def send(self, data: bytes) -> None:
        if self._writer.is_closing():
            return
        try:
            self._writer.write(data if self._tunnel is None else self._tunnel.encrypt(data))
        except ssl.SSLError:
            self.close()
        if self._writer.transport.get_write_buffer_size() > UNSENT_BYTES_MAX:
            self.close()

    async def start_tls(self, host: str, parameters: Mapping[str, str]) -> bytes | None:
        from txndb.tls.files import end_point  # It is slow to import.

        try:
            tls = ClientTls(**parameters)
            tunnel = Tunnel(await asyncio.to_thread(tls.new_context), tls.server_name(host))
            received = b""
            while not tunnel.handshake(received):
                self.send(tunnel.take_output())
                if not (received := await self.receive()):
                    raise ConnectionError("the server closed the connection during the TLS handshake")
        except ssl.SSLError as error:
            raise ConnectionError(reason_of(error)) from None
        except (FileError, ValueError) as error:
            raise ConnectionError(str(error)) from None
        self._tunnel = tunnel
        return end_point(tunnel.session.getpeercert(binary_form=True) or b"")

    def close(self) -> None:
        self._writer.transport.abort()
