"""OpenPGP messages that a passphrase protects (RFC 4880), as pgcrypto and GnuPG write them.

A message is a packet that says how to derive the key, followed by a packet of encrypted data. That holds a random
prefix, a packet with the plain text, which may be inside a compressed one, and a hash of it all.

Invariants:
1. Nothing is decompressed or returned before the hash has been checked.
2. Key stretching and decompression pause after each piece, and the decompressed bytes count against the memory budget
   as they grow. The message chooses the amount of both.
"""

from __future__ import annotations

import hashlib
import hmac
import zlib
from collections.abc import Callable
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.ciphers import pgp_packets as packets
from txndb.sql.functions.ciphers.aes import (
    BLOCK_BYTES,
    PIECE_BYTES,
    apply_aes,
    failure,
    pieces,
    unsupported_cipher,
)
from txndb.sql.functions.ciphers.pgp_options import (
    DIGESTS,
    KEY_BYTES,
    OLD_CIPHERS,
    PgpOptions,
    illegal_argument,
    parse_options,
    unprotected,
)
from txndb.sql.functions.ciphers.pgp_packets import corrupt, packet, read_packets
from txndb.sql.large_values import COPIED_BYTES_PER_STEP, Progress, check_length, check_room, pause
from txndb.sql.types.context import EvalContext
from txndb.sql.types.encodings import convert_from

PASSPHRASE_CHARS_MAX: Final = 256 * 1024
DECOMPRESSED_BYTES_MAX: Final = 1024**3
"""As in PostgreSQL. The node's memory budget usually ends the statement earlier."""
_COMPRESSED_AT_ONCE_BYTES: Final = 32 * 1024
_SALT_BYTES: Final = 8
_PREFIX_BYTES: Final = BLOCK_BYTES + 2
_HASH_HEADER: Final = b"\xd3\x14"
_HASH_BYTES: Final = 20
_SPECIFIER_BYTES: Final = {0: 2, 1: 2 + _SALT_BYTES, 3: 3 + _SALT_BYTES}
"""The length of the string-to-key specifier in each mode: simple, salted, and iterated with a salt."""
_WINDOW_BITS: Final = {1: -zlib.MAX_WBITS, 2: zlib.MAX_WBITS}
"""zlib's parameter for the algorithms ZIP and ZLIB."""
_DEFAULT_COUNT_CODE: Final = 96


def _stretched_bytes(count_code: int) -> int:
    return (16 + (count_code & 15)) << ((count_code >> 4) + 6)


def _new_specifier(options: PgpOptions, random_bytes: Callable[[int], bytes]) -> bytes:
    if options.s2k_count is None:
        code = _DEFAULT_COUNT_CODE + random_bytes(1)[0] % 32
    else:
        code = next(code for code in range(256) if _stretched_bytes(code) >= options.s2k_count)
    specifier = bytes([options.s2k_mode, options.s2k_digest, *random_bytes(_SALT_BYTES), code])
    return specifier[: _SPECIFIER_BYTES[options.s2k_mode]]


def _derive_key(passphrase: str, specifier: bytes, size: int) -> bytes:
    """Stretch a passphrase as a string-to-key specifier says (RFC 4880, section 3.7.1)."""
    if specifier[1] not in DIGESTS:
        raise failure("Unsupported digest algorithm")
    unit = specifier[2 : 2 + _SALT_BYTES] + passphrase.encode()
    total = max(len(unit), _stretched_bytes(specifier[-1]) if specifier[0] == 3 else 0)
    repeated = memoryview(unit * (1 + min(total, PIECE_BYTES) // len(unit)))
    digests: list[bytes] = []
    while sum(map(len, digests)) < size:
        hashed = hashlib.new(DIGESTS[specifier[1]], bytes(len(digests)))
        for start in range(0, total, len(repeated)):
            piece = repeated[: total - start]
            pause(len(piece) // COPIED_BYTES_PER_STEP)
            hashed.update(piece)
        digests.append(hashed.digest())
    return b"".join(digests)[:size]


def _check_passphrase(passphrase: str) -> None:
    if not passphrase:
        raise illegal_argument()
    check_length(passphrase, PASSPHRASE_CHARS_MAX, "the passphrase")


def _hash(*parts: bytes | memoryview) -> bytes:
    hashed = hashlib.sha1()
    for part in parts:
        for piece in pieces(part):
            hashed.update(piece)
    return hashed.digest()


def _window_bits(algorithm: int) -> int:
    if algorithm not in _WINDOW_BITS:
        raise failure("Unsupported compression algorithm")
    return _WINDOW_BITS[algorithm]


def _compress(data: bytes, options: PgpOptions) -> bytes:
    compressor = zlib.compressobj(options.compression_level, wbits=_window_bits(options.compression))
    check_room(2 * len(data))
    parts = [*map(compressor.compress, pieces(data, _COMPRESSED_AT_ONCE_BYTES)), compressor.flush()]
    return packet(packets.COMPRESSED, bytes([options.compression]), *parts)


def _decompress(body: bytes) -> bytes:
    if body[:1] in (b"", b"\0"):
        return body[1:]
    decompressor = zlib.decompressobj(_window_bits(body[0]))
    progress = Progress()
    parts = []
    size = 0
    try:
        for piece in pieces(memoryview(body)[1:]):
            pending = bytes(piece)
            while not decompressor.eof and (part := decompressor.decompress(pending, PIECE_BYTES)):
                pending = decompressor.unconsumed_tail
                size += len(part)
                if size > DECOMPRESSED_BYTES_MAX:
                    raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "the decompressed message is too long")
                progress.add(2 * len(part))  # The join copies everything.
                parts.append(part)
    except zlib.error:
        raise corrupt() from None
    if not decompressor.eof:
        raise corrupt()
    return b"".join(parts)


def _with_line_ends(data: bytes, old: bytes, new: bytes) -> bytes:
    check_room(4 * len(data))
    parts = []
    start = 0
    while start < len(data):
        end = start + PIECE_BYTES // 4
        end += data[end - 1 : end + 1] == old  # A line end stays in one piece.
        parts.append(data[start:end].replace(old, new))
        pause(1 + 4 * len(parts[-1]) // COPIED_BYTES_PER_STEP)
        start = end
    return b"".join(parts)


def _encrypt(context: EvalContext, data: bytes, kind: bytes, passphrase: str, options: PgpOptions) -> bytes:
    _check_passphrase(passphrase)
    cipher = options.s2k_cipher or options.cipher
    specifier = _new_specifier(options, context.random.next_bytes)
    key = _derive_key(passphrase, specifier, KEY_BYTES[cipher])
    wrapped_key = b""
    if options.has_session_key:
        session_key = context.random.next_bytes(KEY_BYTES[options.cipher])
        wrapped_key = apply_aes(bytes([options.cipher]) + session_key, key, "cfb", decrypts=False)
        key = session_key
    data = packet(packets.LITERAL, kind, bytes(5), data)  # It has neither a file's name nor a time.
    if options.compression and options.compression_level:
        data = _compress(data, options)
    prefix = context.random.next_bytes(BLOCK_BYTES)
    prefix += prefix[-2:]
    check_room(len(data))
    data = b"".join((prefix, data, _HASH_HEADER, _hash(prefix, data, _HASH_HEADER)))
    data = packet(packets.PROTECTED_DATA, b"\1", apply_aes(data, key, "cfb", decrypts=False))
    return packet(packets.PASSPHRASE_SESSION, bytes([4, cipher]), specifier, wrapped_key) + data


def encrypt_bytes(context: EvalContext, data: bytes, passphrase: str, options: str = "") -> bytes:
    return _encrypt(context, data, b"b", passphrase, parse_options(options))


def encrypt_text(context: EvalContext, text: str, passphrase: str, options: str = "") -> bytes:
    parsed = parse_options(options)
    data = _with_line_ends(text.encode(), b"\n", b"\r\n") if parsed.converts_line_ends else text.encode()
    return _encrypt(context, data, b"u" if parsed.is_unicode else b"t", passphrase, parsed)


def _session_key(body: bytes, passphrase: str) -> bytes:
    if len(body) < 4 or body[0] != 4 or body[2] not in _SPECIFIER_BYTES:
        raise corrupt()
    if body[1] in OLD_CIPHERS:
        raise unsupported_cipher(OLD_CIPHERS[body[1]])
    end = 2 + _SPECIFIER_BYTES[body[2]]
    if body[1] not in KEY_BYTES or len(body) < end:
        raise corrupt()
    key = _derive_key(passphrase, body[2:end], KEY_BYTES[body[1]])
    if len(body) == end:
        return key
    unwrapped = apply_aes(body[end:], key, "cfb", decrypts=True)
    if KEY_BYTES.get(unwrapped[0]) != len(unwrapped) - 1:
        raise corrupt()
    return unwrapped[1:]


def _known_packets(data: bytes, count_max: int) -> list[tuple[int, bytes]]:
    known = []
    for tag, body in read_packets(data):
        if tag == packets.PUBLIC_KEY_SESSION:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, "OpenPGP messages for public keys are not supported"
            )
        if tag != packets.MARKER:
            known.append((tag, body))
        if len(known) > count_max:
            raise corrupt()
    return known


def _verified_contents(message: bytes, passphrase: str) -> bytes:
    """Decrypt a message, check its hash, and return the packets inside it."""
    match _known_packets(message, 2):
        case [(packets.PASSPHRASE_SESSION, session), (packets.PROTECTED_DATA, body)] if body[:1] == b"\1":
            plain = apply_aes(body[1:], _session_key(session, passphrase), "cfb", decrypts=True)
        case [(packets.PASSPHRASE_SESSION, _), (packets.UNPROTECTED_DATA, _)]:
            raise unprotected()
        case [(packets.PASSPHRASE_SESSION, _), (packets.AEAD_DATA, _)]:
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "OpenPGP messages with AEAD are not supported")
        case _:
            raise corrupt()
    end = len(plain) - _HASH_BYTES - len(_HASH_HEADER)
    expected = _HASH_HEADER + _hash(memoryview(plain)[:-_HASH_BYTES])
    if end < _PREFIX_BYTES or not hmac.compare_digest(plain[end:], expected):
        raise corrupt()
    return plain[_PREFIX_BYTES:end]


def _decrypt(message: bytes, passphrase: str) -> tuple[bytes, bytes]:
    """Return the kind of a message's plain text, which is `b` for binary, and the plain text."""
    _check_passphrase(passphrase)
    contents = _known_packets(_verified_contents(message, passphrase), 1)
    if contents and contents[0][0] == packets.COMPRESSED:
        contents = _known_packets(_decompress(contents.pop()[1]), 1)
    match contents:
        case [(packets.LITERAL, body)] if len(body) >= 6 and len(body) >= 6 + body[1]:
            return body[:1], body[6 + body[1] :]
    raise corrupt()


def decrypt_bytes(message: bytes, passphrase: str, options: str = "") -> bytes:
    parse_options(options)
    return _decrypt(message, passphrase)[1]


def decrypt_text(message: bytes, passphrase: str, options: str = "") -> str:
    converts_line_ends = parse_options(options).converts_line_ends
    kind, data = _decrypt(message, passphrase)
    if kind not in (b"t", b"u"):
        raise failure("Not text data")
    return convert_from(_with_line_ends(data, b"\r\n", b"\n") if converts_line_ends else data, "UTF8")
