"""A RESP2 client: encodes requests and decodes replies. It supports only what the audit needs."""


class ErrorReply(Exception):
    """An error reply."""


class Incomplete(Exception):
    """The rest of a reply has not arrived yet."""


def request(*words):
    """Encodes a request."""
    parts = [b"*%d\r\n" % len(words)]
    for word in words:
        data = word.encode()
        parts.append(b"$%d\r\n%s\r\n" % (len(data), data))
    return b"".join(parts)


def reply(data, at=0):
    """Decodes the reply at offset `at`.

    Returns the reply and the offset of its end. Nil is returned as None, and an error as an
    `ErrorReply`.
    """
    end = data.find(b"\r\n", at)
    if end < 0:
        raise Incomplete
    kind, head, at = data[at : at + 1], data[at + 1 : end].decode(), end + 2
    if kind == b"+":
        return head, at
    if kind == b"-":
        return ErrorReply(head), at
    if kind == b":":
        return int(head), at
    if kind == b"$":
        return _bulk(data, at, int(head))
    if kind == b"*":
        return _array(data, at, int(head))
    raise ValueError(f"this is not RESP: {bytes(data[:80])!r}")


def _bulk(data, at, length):
    if length < 0:
        return None, at
    end = at + length
    if len(data) < end + 2:
        raise Incomplete
    return data[at:end].decode(), end + 2


def _array(data, at, length):
    if length < 0:
        return None, at
    rows = []
    for _ in range(length):
        row, at = reply(data, at)
        rows.append(row)
    return rows, at
