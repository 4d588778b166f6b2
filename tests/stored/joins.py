"""Reads the file `joins`, and changes its date. The messages are those of proto/switchyard/peer/v1/rooms.proto."""

import struct
import zlib
from collections import defaultdict

STOPPED, RUNNING = b"switchyard joins 1\n", b"switchyard joins 2\n"
MARKER = b"\xff\xfeJ\xff"
PASSWORD = "room password"
PHASES = {1: "requested", 2: "replayed", 3: "joined", 4: "refused"}


def frames(data):
    """The CRC-32 and the SavedRecord of each frame."""
    if data.startswith(STOPPED):
        return [(struct.unpack_from("<I", data, len(STOPPED))[0], data[len(STOPPED) + 4:])]
    assert data.startswith(RUNNING), "the format of `joins` is unknown"
    found, rest = [], data[len(RUNNING):]
    while rest.startswith(MARKER):
        length, checksum = struct.unpack_from("<QI", rest, len(MARKER))
        found.append((checksum, rest[16:16 + length]))
        rest = rest[16 + length:]
    return found


def set_time(path, seconds):
    """Appends SavedRecord.time, of which the last value counts. It extends the CRC-32, so damage stays damage."""
    data, microseconds = path.read_bytes(), int(seconds * 1e6)
    field = bytes([4 << 3, *(microseconds >> shift & 0x7F | 0x80 for shift in range(0, 49, 7)), microseconds >> 49])
    checksum, body = frames(data)[-1]
    header = struct.pack("<I", zlib.crc32(field, checksum))
    if data.startswith(RUNNING):
        header = struct.pack("<Q", len(body + field)) + header
    start = data.rindex(body)
    path.write_bytes(data[:start - len(header)] + header + body + field + data[start + len(body):])


def summary(path):
    """What the file has, so that the recorder can wait for it."""
    records = [fields(body) for _, body in frames(path.read_bytes())] if path.exists() else []
    changes = [fields(change) for record in records for change in record[5]]
    latest = {(*change[1], *change[2]): change[5] for change in changes}
    joins = [fields(join[0]) for join in latest.values() if join]
    return {
        "frames": len(records),
        "phases": {join[2][0].decode(): PHASES[join[5][0]] for join in joins},
        "ends": len(latest) - len(joins),
        "notices": len(records[-1][7]) if records else 0,
        "bounces": len(records[-1][8]) if records else 0,
    }


def fields(message):
    """The values of each field number of a protobuf message."""
    found, at = defaultdict(list), 0

    def varint():
        nonlocal at
        start = at
        while message[at] & 0x80:
            at += 1
        at += 1
        return sum((byte & 0x7F) << 7 * index for index, byte in enumerate(message[start:at]))

    while at < len(message):
        number, kind = divmod(varint(), 8)
        if kind == 0:
            found[number].append(varint())
        else:
            length = {1: 8, 5: 4}.get(kind) or varint()
            found[number].append(message[at:at + length])
            at += length
    return found
