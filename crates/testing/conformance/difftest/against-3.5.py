"""The differential tester against etcd 3.5, without the few operations after which the two sides can't be compared any more,
because 3.5 then holds something else and not only answers something else:

- A transaction with puts in a nested one, while there is no space. 3.5 does not see those puts and takes them; 3.6.14 and 3.7 refuse
  (etcd #22139). The nested transactions are left out.

- A raw request with a field of another wire type than the schema's. 3.5 refuses it; 3.7 skips the field, as it skips unknown ones. It
  becomes an empty request.
- An update of a v2 key without a value. If the key is a directory, 3.5 answers with an internal error and changes nothing; 3.4 updates
  it. It gets a value.
- With authentication enabled, 3.5 shows the status of the member and of authentication only to root, and 3.7 to everybody. Root asks.
- While there is no space, 3.5 checks no permissions. Root makes the requests.
- A user who may read a key may watch all keys from there on (GHSA-xg4h-6gfc-h4m8). Root does that.
- An update of a learner makes it a voter in 3.5. It gets the id of no member.
- 3.5 shows the permissions that the role root was granted, and 3.7 that it may do everything. Another role gets them.
- If two permissions have the same start key, 3.5 and 3.7 may disagree on whether a user may access an inverted range (decision 0009).
  After such grants, root sends the requests that have one.

And against 3.5.1 (its name comes first), for bugs that 3.5.30 has not, these watches, they and all that follows on their stream:

- From a negative revision. 3.5.1 makes such a watch; later ones refuse it, so that the next watch gets another id. It begins now.
- From a revision that was compacted. 3.5.1 has lost a deletion at exactly that revision (etcd #19179). It begins one later.
- With the id -1, which 3.5.1 also gives to a watch that it refuses: then the first one hears nothing more (etcd #14563). It gets any id.

Against all releases, for differences that docs/migrate/compat.md explains:

- Quorate refuses URLs with a query. They get none.
- etcd hashes a revision differently if each of its live keys was also deleted in it. A branch that can do so also puts a new key.
- It ends watches without a user when authentication is enabled, and watches whose user has lost the permission. All watches are
  closed before such a change.
- If two permissions have the same start key, etcd may keep the wider one when a range is granted again. Such a grant allows everything.
- With authentication, a client without a user is refused before its request is read. A transaction that names no key, which etcd lets pass, gets a
  comparison. Raw requests are sent by root with a new token, so that what the decoders say is compared.
- Quorate rejects a stale token before it reads the request. If that hides a mistake in a gateway request, and etcd confirms that the token
  is stale, the request is sent again with a new token.
- With authentication, etcd cannot remove the key of a client that stops waiting for a lock, because the removal has no user. One user makes all requests
  about a lock or an election, so that nobody waits.

    python against-3.5.py REFERENCE [what difftest.py takes]
"""
import sys
from collections.abc import Iterator

REFERENCE = sys.argv.pop(1)
IS_3_5_1 = REFERENCE == "etcd-3.5.1"
import difftest, gen, grpc


def has_other_wire_type(data, message):
    """Whether a field of this well-formed message, or of one in it, has another wire type than the schema's. Malformed ones have none:
    every release refuses them."""
    fields, at = difftest.w.SCHEMA[message], 0

    def varint():
        nonlocal at
        value = shift = 0
        while True:
            byte = data[at]
            at += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value

    found = False
    try:
        while at < len(data):
            tag = varint()
            kind = tag & 7
            begin = at
            if kind == 0:
                varint()
            elif kind == 2:
                length = varint()
                begin, at = at, at + length
            else:
                at += {1: 8, 5: 4}.get(kind, len(data))
            if at > len(data):
                return kind in (3, 4)
            if tag >> 3 in fields:
                type = fields[tag >> 3][1]
                is_number = type in ("i64", "u64", "i32", "u32", "bool", "enum")
                found |= kind != (0 if is_number else 2)
                found |= kind == 2 and type in difftest.w.SCHEMA and has_other_wire_type(data[begin:at], type)
    except IndexError:
        return False
    return found


def flatten(branch: list) -> Iterator[dict]:
    """The requests of a branch, and those of its nested transactions."""
    for request in branch:
        yield request
        nested = request.get("request_txn", {})
        yield from flatten(nested.get("success", []) + nested.get("failure", []))


def has_inverted_range(message: object) -> bool:
    """Whether a range anywhere in the message ends at or before its start."""
    if isinstance(message, list):
        return any(map(has_inverted_range, message))
    if not isinstance(message, dict):
        return False
    end = message.get("range_end", "")
    is_inverted = end not in ("", "\0") and end <= message.get("key", "")
    return is_inverted or any(map(has_inverted_range, message.values()))


def range_of(permission: dict) -> tuple[str, str]:
    return permission["key"], permission.get("range_end", "")


READWRITE = 2
# Changes after which a user may have fewer permissions.
ENDS_WATCHES = ("user_delete", "user_revoke", "user_passwd", "role_delete", "role_grant", "role_revoke", "auth_disable")


class Gen(gen.Gen):
    def __init__(self, *args):
        super().__init__(*args)
        self.compactions = {0}  # every episode begins with one
        self.watched = set()  # streams
        self.new_keys = 0
        self.granted: set[tuple[str, str]] = set()  # start and end keys

    def next(self):
        ops, new = [], super().next()
        # An alarm is raised and taken back within one list.
        is_full = any(op["op"] == "alarm" and op["m"].get("action") == 1 for op in new)
        if any(op["op"] in ("lock", "campaign") for op in new):
            user = new[0].get("as")
            for op in new:
                op.pop("as", None)
                if user:
                    op["as"] = user
        for op in new:
            if op["op"] == "auth_enable" or self.auth and op["op"] in ENDS_WATCHES:
                ops += [{"op": "watch_close", "stream": stream} for stream in sorted(self.watched)]
                self.watched.clear()
            elif op["op"] == "watch_open":
                self.watched.add(op["stream"])
            elif op["op"] == "watch_close":
                self.watched.discard(op["stream"])
            if self.auth and "as" not in op:
                if "raw" in (op["op"], *op):
                    op["as"] = ["root", self.pw["root"]]
                elif "txn" in (op["op"], op.get("rpc")):
                    op["m"].setdefault("compare", [{"target": 0, "key": "a"}])
            is_open_watch = op["op"] == "watch_open" and op["m"].get("range_end") == "\0"
            if self.auth and (is_full or is_open_watch or op.get("rpc", op["op"]) in ("status", "auth_status")):
                op["as"] = ["root", self.pw["root"]]
            if self.auth and "as" in op and self.has_shared_start() and has_inverted_range(op.get("m")):
                op["as"] = ["root", self.pw["root"]]
            if op.get("rpc", op["op"]) == "role_grant" and op.get("m", {}).get("name") == "root":
                op["m"]["name"] = "r1"
            permission = op["m"].get("perm") if op["op"] == "role_grant" else None
            if permission and self.has_shared_start() and range_of(permission) in self.granted:
                permission["permType"] = READWRITE
            if op["op"] == "member_update":
                op["m"]["ID"] = 12345
            elif op["op"] == "member_add":
                op["m"]["peerURLs"] = [url.partition("?")[0] for url in op["m"]["peerURLs"]]
            ops.append(op)
        for op in ops:
            if op["op"] == "txn":
                self.keep_a_key(op["m"])
            if op["op"] == "txn" and is_full:
                for branch in ("success", "failure"):
                    if branch in op["m"]:
                        op["m"][branch] = [o for o in op["m"][branch] if "request_txn" not in o]
            elif op["op"] == "compact":
                revision = op["m"].get("revision")
                if isinstance(revision, dict):
                    self.compactions.add(revision["rel"])
            elif op["op"] == "watch_open" and IS_3_5_1:
                self.mend(op["m"])
            elif op["op"] == "raw" and has_other_wire_type(difftest.tob(op["bytes"]), difftest.w.METHODS[op["rpc"]][1]):
                op["bytes"] = ""
            elif op["op"] in ("v2", "v2_wait") and REFERENCE != "etcd-3.4":
                parameters = {**op.get("query", {}), **op.get("form", {})}
                if "prevExist" in parameters and not parameters.get("value"):
                    op.setdefault("form" if "form" in op else "query", {})["value"] = "1"
        return ops

    def has_shared_start(self) -> bool:
        """Whether two different ranges with the same start key were granted in this episode."""
        return len({start for start, _ in self.granted}) < len(self.granted)

    def keep_a_key(self, txn: dict) -> None:
        """Only a deletion without an upper bound may overlap a put of its transaction."""
        for branch in (txn.get("success", []), txn.get("failure", [])):
            requests = list(flatten(branch))
            is_open = any(r.get("request_delete_range", {}).get("range_end") == "\0" for r in requests)
            if is_open and any("request_put" in r for r in requests):
                self.new_keys += 1
                branch.append({"request_put": {"key": f"new/{self.new_keys}", "value": "v"}})

    def feedback(self, op, res):
        # A failed login is no success of the operation.
        if "authfail" not in res:
            super().feedback(op, res)
            if op["op"] == "role_grant" and "error" not in res:
                self.granted.add(range_of(op["m"]["perm"]))

    def mend(self, watch):
        if watch.get("watch_id") == -1:
            del watch["watch_id"]
        start = watch.get("start_revision", 0)
        if isinstance(start, int):
            watch["start_revision"] = max(start, 0)
        else:
            while start["rel"] in self.compactions:
                start["rel"] += 1


class Tester(difftest.Tester):
    def md(self, side: difftest.Side, op: dict) -> tuple | None:
        if op["op"] == "raw" and "as" in op:
            side.tokens.pop(tuple(op["as"]), None)
        return super().md(side, op)

    def unary(self, op, timeout=5):
        answers = super().unary(op, timeout)
        # If one side reports a mistake before it looks at the token, both users must log in again nevertheless.
        if "as" in op and any(answer.get("error") == "UNAUTHENTICATED" for answer in answers):
            for side in self.sides:
                side.tokens.pop(tuple(op["as"]), None)
        return answers

    def run_op(self, op: dict) -> tuple:
        a, b, compared = super().run_op(op)
        if op["op"] == "gw" and (a.get("status"), b.get("status")) == (400, 401) and self.has_stale_token(op):
            for side in self.sides:
                side.tokens.pop(tuple(op["as"]), None)
            return super().run_op(op)
        return a, b, compared

    def has_stale_token(self, op: dict) -> bool:
        """Whether the reference rejects the operation's token in a valid request."""
        try:
            self.A.call("range", {"key": b"k"}, self.md(self.A, op))
        except grpc.RpcError as error:
            return error.code() == grpc.StatusCode.UNAUTHENTICATED
        return False


gen.Gen = Gen
difftest.Tester = Tester
sys.exit(difftest.main())
