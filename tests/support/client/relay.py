"""A TCP relay before a server, which cuts its connections on demand."""

import select
import socket
import threading
from contextlib import suppress

from txndb.client.target import parse_target


class Relay:
    """Set `lose_answer` to close the connection in place of the next answer with these bytes. `renamed` is a pair of
    equally long byte strings, of which the second replaces the first in requests.
    """

    def __init__(self, url, database):
        self._address = parse_target(url).hosts[0]
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"txndb://127.0.0.1:{self._listener.getsockname()[1]}/{database}?sslmode=disable"
        self.lose_answer = None
        self.renamed = (b"", b"")
        self._clients = []
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self):
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.append(client)
                self._threads.append(threading.Thread(target=self._forward, args=(client,)))
                self._threads[-1].start()

    def _forward(self, client):
        with client, socket.create_connection(self._address) as server, suppress(OSError):
            while True:
                source = select.select([client, server], [], [])[0][0]
                data = source.recv(1 << 16)
                if not data:
                    return
                if source is client:
                    server.sendall(data.replace(*self.renamed))
                elif self.lose_answer and self.lose_answer in data:
                    self.lose_answer = None
                    return
                else:
                    client.sendall(data)

    def _cut_all(self):
        for client in self._clients:
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def cut(self, connection):
        """Close all connections, and wait until the driver's `connection` can notice that."""
        self._cut_all()
        select.select([connection.protocol_session.wire._sock], [], [])

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        self._listener.close()
        self._cut_all()
        for thread in self._threads:
            thread.join()
