"""A server on the loopback interface that stands in for S3, GCS and Azure, and for all their token services."""

import json
import os
import re
import ssl
from base64 import b64encode
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from threading import Thread
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

AZURE_KEY = b64encode(b"sesame key").decode()
_VARIABLES = re.compile(
    r"(AWS|GOOGLE|GCE|AZURE|AZURITE|IDENTITY|SSL_CERT)_.*|SERVICE_ACCOUNT|\w+_proxy", re.I
)
_DATE = "Fri, 01 Jan 2027 00:00:00 GMT"


class Cloud:
    """The state of the stores, which all have one bucket named `bucket`, and of the token services."""

    def __init__(self):
        self.objects = {}
        self.requests = []
        """The method, the object's name and the headers of each request to a store."""
        self.token_requests = []
        """The path of each request to a token service."""
        self.stray_requests = []
        """The requests for other hosts, which reach this server as their proxy and go no further."""
        self.token = "sesame-1"
        """The token that the services hand out."""
        self.token_lifetime_s = 3600
        self.token_status = 200
        self.expired = set()
        """The tokens that the stores refuse."""
        self.refusal = lambda method, name: None
        """Returns the status and the code with which to refuse a request, or None."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def serve(self):
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if not self.path.startswith("/"):
            self.server.cloud.stray_requests.append(self.path)
            status, data, headers = 403, b"", {}
        elif path := re.fullmatch(r"/(s3|gs|azure)/bucket/?(.*)", unquote(url.path)):
            status, data, headers = self.serve_store(path[1], path[2], dict(parse_qsl(url.query)), body)
        else:
            status, data, headers = *self.serve_token(url.path), {}
        self.send_response_only(status)
        for header in (
            {"Content-Length": len(data), "ETag": '"1"', "Last-Modified": _DATE} | headers
        ).items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_POST = do_DELETE = do_CONNECT = serve

    def serve_store(self, store, name, query, body):
        cloud = self.server.cloud
        cloud.requests.append((self.command, name, self.headers))
        refusal = cloud.refusal(self.command, name)
        if any(token in f"{self.path} {self.headers}" for token in cloud.expired):
            refusal = {"s3": (400, "ExpiredToken"), "gs": (401, ""), "azure": (403, "AuthenticationFailed")}[
                store
            ]
        if refusal:
            return refusal[0], f"<Error><Code>{refusal[1]}</Code><Token>sesame</Token></Error>".encode(), {}
        if query.get("comp") == "batch":
            name = unquote(re.search(r"DELETE /azure/bucket/([^? ]+)", body.decode())[1])
            status = (
                cloud.refusal("DELETE", name) or [404 if cloud.objects.pop(name, None) is None else 202]
            )[0]
            part = f"--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status} Reason\r\nContent-Length: 0\r\n\r\n\r\n--b--\r\n"
            return 202, part.encode(), {"Content-Type": "multipart/mixed; boundary=b"}
        if not name:
            return 200, _listing(store, list(cloud.objects), query.get("prefix", "")).encode(), {}
        if self.command == "PUT":
            cloud.objects[name] = body
            return 200, b"", {}
        data = cloud.objects.get(name) if self.command == "GET" else cloud.objects.pop(name, None)
        return (404, b"", {}) if data is None else (200, data, {})

    def serve_token(self, path):
        cloud = self.server.cloud
        cloud.token_requests.append(path)
        if cloud.token_status != 200:
            return cloud.token_status, b"sesame"
        if path in ("/latest/api/token", "/latest/meta-data/iam/security-credentials/"):
            return 200, b"name"
        expiry = datetime.now(UTC) + timedelta(seconds=cloud.token_lifetime_s)
        keys = {"AccessKeyId": "id", "SecretAccessKey": "secret", "Expiration": expiry.isoformat()}
        if path == "/sts":
            fields = "".join(
                f"<{tag}>{text}</{tag}>" for tag, text in (keys | {"SessionToken": cloud.token}).items()
            )
            result = "AssumeRoleWithWebIdentityResult"
            return (
                200,
                f"<Response><{result}><Credentials>{fields}</Credentials></{result}></Response>".encode(),
            )
        oauth = {"expires_in": cloud.token_lifetime_s, "expires_on": str(int(expiry.timestamp()))}
        return 200, json.dumps(keys | oauth | {"Token": cloud.token, "access_token": cloud.token}).encode()


def _listing(store, names, prefix):
    names = sorted(
        {
            prefix + "".join(name[len(prefix) :].partition("/")[:2])
            for name in names
            if name.startswith(prefix)
        }
    )
    if store == "azure":
        properties = (
            f"<Last-Modified>{_DATE}</Last-Modified><Content-Length>1</Content-Length><Content-Type/>"
        )
        whole = "<EnumerationResults><Blobs>{}</Blobs></EnumerationResults>"
        file = f"<Blob><Name>{{}}</Name><Properties>{properties}</Properties></Blob>"
        directory = "<BlobPrefix><Name>{}</Name></BlobPrefix>"
    else:
        whole = "<ListBucketResult>{}</ListBucketResult>"
        file = "<Contents><Key>{}</Key><Size>1</Size><LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
        directory = "<CommonPrefixes><Prefix>{}</Prefix></CommonPrefixes>"
    entries = [file.format(name) for name in names if not name.endswith("/")]
    return whole.format("".join(entries + [directory.format(name) for name in names if name.endswith("/")]))


def private_key_text(key):
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def _write_certificate(path, common_name):
    """Write a self-signed certificate for the loopback address, followed by its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    path.write_text(certificate.public_bytes(serialization.Encoding.PEM).decode() + private_key_text(key))
    return path


@contextmanager
def _serving(cloud, certificate_path=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler, bind_and_activate=False) as server:
        server.request_queue_size = 64
        server.server_bind()
        server.server_activate()
        server.cloud = cloud
        if certificate_path:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate_path)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = Thread(target=server.serve_forever, args=(0.005,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def cloud(monkeypatch, tmp_path):
    """Yield a `Cloud`, with every store's and token service's address pointing to it, and without any credentials."""
    cloud = Cloud()
    cloud.certificate_path = _write_certificate(tmp_path / "server.pem", "server")
    for name in filter(_VARIABLES.fullmatch, list(os.environ)):
        monkeypatch.delenv(name)
    with _serving(cloud) as host, _serving(cloud, cloud.certificate_path) as tls_host:
        cloud.url = f"http://{host}"
        cloud.tls_url = f"https://{tls_host}"
        for name, value in {
            "HOME": tmp_path,
            "ALL_PROXY": cloud.url,
            "NO_PROXY": "127.0.0.1",
            "SSL_CERT_FILE": _write_certificate(tmp_path / "system.pem", "system"),
            "AWS_ENDPOINT_URL": f"{cloud.url}/s3",
            "AWS_METADATA_ENDPOINT": cloud.url,
            "AWS_ENDPOINT_URL_STS": f"{cloud.tls_url}/sts",
            "GOOGLE_BASE_URL": f"{cloud.url}/gs",
            "GCE_METADATA_HOST": host,
            "GCE_METADATA_IP": host,
            "AZURE_STORAGE_ACCOUNT_NAME": "account",
            "AZURE_STORAGE_ENDPOINT": f"{cloud.url}/azure",
            "AZURE_MSI_ENDPOINT": f"{cloud.url}/managed",
            "AZURE_AUTHORITY_HOST": cloud.url,
        }.items():
            monkeypatch.setenv(name, str(value))
        yield cloud
    assert cloud.stray_requests == []
