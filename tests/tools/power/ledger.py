"""The requests of one client, the replies to them, and the audit of a node after a power cut.

A request is *in doubt* from the time it is sent until its reply is read. Then it is *acknowledged*.
After a cut:

- every acknowledged write must be there
- a write in doubt may be there, but only as a whole
- nothing else may be there

The audit settles the doubts: a write that it has found must stay, and a write that it has not found
must never appear later.

Each client has its own keys, topic and locks, and only one connection. So its requests take effect
in the order in which they were sent.
"""

import collections
import hashlib

import resp

KEYS = 24
LOCKS = 6
# The lease of each lock, in milliseconds. It is longer than any run. So if a lock is missing after
# a cut, the node has lost it.
TTL = "3600000"
BATCH = 100
WEIGHTS = {"SET": 45, "ONCE": 15, "INCR": 10, "PUB": 20, "LOCK": 10}


def body(name):
    """A payload that is derived from a name, so that the audit detects damaged and exchanged payloads."""
    digest = hashlib.sha256(name.encode()).hexdigest()
    return f"{name}:" + (digest * 6)[: int(digest[:8], 16) % 300]


class Lock:
    """A lock that the client acquires and releases, with at most one pending request."""

    def __init__(self):
        self.token = None  # the acknowledged token; None while the lock is free
        self.highest = 0
        self.pending = None  # LOCK or UNLOCK while its reply is pending


class Ledger:
    """The requests of one client, their results, and the audit."""

    def __init__(self, client, rng):
        self.client, self.rng = client, rng
        self.waiting = collections.deque()
        self.acknowledged = collections.Counter()
        self.complaints = []
        self.sent = 0
        # For each key, the values that it may have: first the value that was last read or
        # acknowledged, then the values of all later writes without a reply.
        self.keys = {}
        self.counter, self.counter_most = 0, 0
        self.published, self.publishing, self.newest_id = {}, set(), 0
        self.locks = [Lock() for _ in range(LOCKS)]

    # The methods that create requests and record their replies.

    def next(self):
        """Chooses a random request, records it as pending, and returns its bytes."""
        self.sent += 1
        kind = self.rng.choices(list(WEIGHTS), WEIGHTS.values())[0]
        free = [number for number, lock in enumerate(self.locks) if lock.pending is None]
        if kind == "LOCK" and not free:
            kind = "SET"
        if kind in ("SET", "ONCE"):
            name = f"once-{self.client}-{self.sent}" if kind == "ONCE" else self.key(self.rng.randrange(KEYS))
            value = body(f"{name}-{self.sent}")
            self.keys.setdefault(name, [None]).append(value)
            return self._ask("SET", (name, value), "SET", name, value)
        if kind == "INCR":
            self.counter_most += 1
            return self._ask("INCR", None, "INCR", self.key("n"))
        if kind == "PUB":
            message = body(f"message-{self.client}-{self.sent}")
            self.publishing.add(message)
            return self._ask("PUB", message, "PUB", self.topic(), message)
        return self._lock_request(self.rng.choice(free))

    def _lock_request(self, number):
        lock, name = self.locks[number], self.lock(number)
        lock.pending = "LOCK" if lock.token is None else "UNLOCK"
        if lock.pending == "LOCK":
            return self._ask("LOCK", lock, "LOCK", name, "OWNER", self.owner(), "TTL", TTL)
        return self._ask("UNLOCK", lock, "UNLOCK", name, "OWNER", self.owner(), "TOKEN", str(lock.token))

    def _ask(self, kind, what, *words):
        self.waiting.append((kind, what))
        return resp.request(*words)

    def key(self, number):
        return f"key-{self.client}-{number}"

    def lock(self, number):
        return f"lock-{self.client}-{number}"

    def topic(self):
        return f"topic-{self.client}"

    def owner(self):
        return f"owner-{self.client}"

    def record_reply(self, reply):
        """Records the reply to the oldest pending request."""
        kind, what = self.waiting.popleft()
        if isinstance(reply, resp.ErrorReply):
            # A single node has no reason to reject a request, so a rejection is an error of the
            # node. The request may have taken effect nevertheless.
            self._complain(f"{kind} was rejected: {reply}")
            return
        self.acknowledged[kind] += 1
        if kind == "SET":
            name, value = what
            held = self.keys[name]
            del held[: held.index(value)]
            self._expect(reply == "OK", f"SET {name} returned {reply!r}")
        elif kind == "INCR":
            self._expect(reply > self.counter, f"INCR returned {reply} after {self.counter}")
            self.counter = reply
        elif kind == "PUB":
            self.publishing.remove(what)
            self.published[what] = int(reply)
            self._expect(int(reply) > self.newest_id, f"PUB returned id {reply} after {self.newest_id}")
            self.newest_id = int(reply)
        else:
            self._record_lock_reply(kind, what, reply)

    def _record_lock_reply(self, kind, lock, reply):
        lock.pending = None
        if kind == "UNLOCK":
            self._expect(reply == 1, f"UNLOCK of a held lock returned {reply!r}")
            lock.token = None
        else:
            risen = isinstance(reply, int) and reply > lock.highest
            self._expect(risen, f"LOCK returned token {reply!r} after {lock.highest}")
            lock.token = lock.highest = reply

    def _expect(self, holds, text):
        if not holds:
            self._complain(text)

    def _complain(self, text):
        self.complaints.append(f"client {self.client}: {text}")

    # The methods that compare a restarted node with the recorded replies.

    def audit(self, ask):
        """Compares a restarted node with the ledger, and collects the errors in `complaints`.

        `ask` sends requests and returns their replies in order. Returns the number of acknowledged
        writes that were checked, and the number of writes in doubt that took effect.
        """
        self.waiting.clear()
        checked = applied = 0
        for part in (self._audit_keys, self._audit_counter, self._audit_topic, self._audit_locks):
            writes, doubts = part(ask)
            checked, applied = checked + writes, applied + doubts
        return checked, applied

    def _audit_keys(self, ask):
        names = list(self.keys)
        applied = checked = 0
        for name, found in zip(names, ask([("GET", name) for name in names])):
            allowed = self.keys[name]
            checked += allowed[0] is not None
            applied += found in allowed[1:]
            show = "nothing" if found is None else repr(str(found)[:40])
            self._expect(found in allowed, f"{name} holds {show}, not {str(allowed[0])[:40]!r}, which was acknowledged")
            self.keys[name] = [found]
        return checked, applied

    def _audit_counter(self, ask):
        found = int(ask([("GET", self.key("n"))])[0] or 0)
        kept = self.counter <= found <= self.counter_most
        self._expect(kept, f"the counter is {found}; {self.counter} was acknowledged, {self.counter_most} is the maximum")
        checked, applied = self.counter > 0, max(0, found - self.counter)
        self.counter = self.counter_most = found
        return int(checked), applied

    def _audit_topic(self, ask):
        found = []
        while rows := ask([("FETCH", self.topic(), "COUNT", str(BATCH), "LEASE", TTL)])[0]:
            found += [(int(number), message) for number, _, message in rows]
        seen = {message: number for number, message in found}
        self._expect(len(seen) == len(found), f"{len(found) - len(seen)} messages were delivered twice")
        lost = [message for message in self.published if message not in seen]
        other = [m for m, n in self.published.items() if m in seen and seen[m] != n]
        strange = [m for m in seen if m not in self.published and m not in self.publishing]
        self._expect(not lost, f"{len(lost)} of {len(self.published)} acknowledged messages are lost")
        self._expect(not other, f"{len(other)} messages have another id than the one acknowledged")
        self._expect(not strange, f"{len(strange)} messages were there that were acknowledged, missing before or never sent")
        numbers = [str(number) for number, _ in found]
        pieces = [numbers[at : at + BATCH] for at in range(0, len(numbers), BATCH)]
        settled = sum(ask([("ACK", self.topic(), *piece) for piece in pieces]))
        self._expect(settled == len(seen), f"ACK removed {settled} of {len(seen)} messages")
        self.newest_id = max([self.newest_id, *seen.values()])
        checked, applied = len(self.published), len(seen.keys() & self.publishing)
        self.published, self.publishing = {}, set()
        return checked, applied

    def _audit_locks(self, ask):
        checked = applied = 0
        for number, lock in enumerate(self.locks):
            if lock.highest == 0 and lock.pending is None:
                continue
            checked += 1
            name = self.lock(number)
            info = ask([("LOCKINFO", name)])[0]
            holders = [fields(row) for row in fields(info)["holders"]]
            held = holders[0]["token"] if holders else None
            if held != lock.token and self._is_explained(lock, held):
                applied += 1
            else:
                self._expect(held == lock.token, f"{name} has token {held}, not {lock.token}, which was acknowledged")
            self._reacquire(ask, name, lock, held)
        return checked, applied

    @staticmethod
    def _is_explained(lock, held):
        """Returns True if the pending request explains why the node reports the token `held`.

        This LOCK or UNLOCK may have taken effect before the cut, although its reply did not arrive.
        """
        if lock.pending == "LOCK":
            return held is not None and held > lock.highest
        return lock.pending == "UNLOCK" and held is None

    def _reacquire(self, ask, name, lock, held):
        """Releases the lock, if it is held, and acquires it again.

        This checks that tokens still increase after the cut: the new one must be the highest.
        """
        if held is not None:
            freed = ask([("UNLOCK", name, "OWNER", self.owner(), "TOKEN", str(held))])[0]
            self._expect(freed == 1, f"{name} could not be released: {freed!r}")
        above = max(lock.highest, held or 0)
        token = ask([("LOCK", name, "OWNER", self.owner(), "TTL", TTL)])[0]
        risen = isinstance(token, int) and token > above
        self._expect(risen, f"{name}: the new token is {token!r}, but {above} was granted before")
        lock.pending, lock.token, lock.highest = None, token, max(above, token or 0)


def fields(row):
    """Converts a map to a dict. RESP2 sends a map as a list in which keys and values alternate."""
    return dict(zip(row[::2], row[1::2]))
