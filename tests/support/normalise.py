"""Masks the parts of etcdctl's output that may differ between two servers with the same history, and nothing else.

Masked: member, cluster and lease ids, ports and scratch paths, Raft terms and indexes, file sizes, version numbers,
times and durations, the table padding that depends on them, and double spaces in alarms. Kept: every key, value,
revision, version, count, hash, error text and exit code, and the order of all lines.
"""

import re
from collections.abc import Callable
from time import monotonic
from typing import Final

_Rewrite = tuple[re.Pattern[str], str | Callable[[re.Match[str]], str]]

_DURATION: Final = r"(?:\d+h)?(?:\d+m)?[\d.]+(?:ns|µs|ms|s)"
_SIZE: Final = r"[\d.]+ [kMG]?B"

# A lease that an earlier command of the scenario was given: `lease grant` as simple, json and fields,
# then `lock` and `elect`, whose keys end in the lease id.
_LEASE_GRANTS: Final[tuple[tuple[re.Pattern[str], int], ...]] = (
    (re.compile(r"lease ([0-9a-f]{16}) granted"), 16),
    (re.compile(r'"ID":(-?\d+),"TTL"'), 10),
    (re.compile(r'^"ID" : (-?\d+)$', re.MULTILINE), 10),
    (re.compile(r"^\S*/([0-9a-f]{9,16})$", re.MULTILINE), 16),
)

# `lease timetolive` as simple, json and fields.
_REMAINING_TTLS: Final = (
    re.compile(r"granted with TTL\((?P<granted>\d+)s\), remaining\((?P<remaining>\d+)s\)"),
    re.compile(r'"ttl":(?P<remaining>\d+),"granted-ttl":(?P<granted>\d+)'),
    re.compile(r'"TTL" : (?P<remaining>\d+)\n"GrantedTTL" : (?P<granted>\d+)'),
)


def _sorted_keys(match: re.Match[str]) -> str:
    return f"attached keys([{' '.join(sorted(match[1].split(' ')))}])"


def _sorted_json_keys(match: re.Match[str]) -> str:
    return f'"keys":[{",".join(sorted(match[1].split(",")))}]'


def _sorted_lines(match: re.Match[str]) -> str:
    return "".join(sorted(match[0].splitlines(keepends=True)))


def _table_rule(match: re.Match[str]) -> str:
    return re.sub("-+", "-", match[0])


def _table_row(match: re.Match[str]) -> str:
    return re.sub(" +", " ", match[0])


_REWRITES: Final[tuple[_Rewrite, ...]] = (
    # The tool's own log lines.
    (re.compile(r'"ts":(?:"[^"]*"|[\d.]+)'), '"ts":<time>'),
    (re.compile(r'"target":"[^"]*"'), '"target":<target>'),
    (re.compile(r'"took":(?:"[^"]*"|[\d.]+)'), '"took":<time>'),
    (re.compile(rf'"size":"{_SIZE}"'), '"size":<size>'),
    # snapshot status: a hash and a size of the file.
    (re.compile(r'"hash":\d+,"revision"'), '"hash":<hash>,"revision"'),
    (re.compile(r'"totalSize":\d+'), '"totalSize":<size>'),
    # Tables, before any rule that looks at one row. Those of etcdctl 3.7 have other lines.
    (re.compile(r"^[┌├└][─┬┼┴]+[┐┤┘]$", re.MULTILINE), "<line>"),
    (re.compile(r"^│.*│$", re.MULTILINE), lambda row: re.sub(" +", " ", row[0].replace("│", "|"))),
    (re.compile(r"^\+[-+]+\+$", re.MULTILINE), _table_rule),
    (re.compile(r"^\|.*\|$", re.MULTILINE), _table_row),
    # Raft positions.
    (re.compile(r'"(raft_term|raftTerm|raftIndex|raftAppliedIndex)":\d+'), r'"\1":<n>'),
    (re.compile(r'"(RaftTerm|RaftIndex|RaftAppliedIndex)" : \d+'), r'"\1" : <n>'),
    # endpoint status: version, sizes.
    (re.compile(r'"version":"[^"]*"'), '"version":<version>'),
    (re.compile(r'"(dbSize|dbSizeInUse)":\d+'), r'"\1":<size>'),
    (re.compile(r'"Version" : "[^"]*"'), '"Version" : <version>'),
    (re.compile(r'"(DBSize|DBSizeInUse)" : \d+'), r'"\1" : <size>'),
    (
        re.compile(
            rf"^((?:http://)?<endpoint>, <member>), \d+\.\d+\.\d+, {_SIZE}, (\w+, \w+), \d+, \d+, \d+,",
            re.MULTILINE,
        ),
        r"\1, <version>, <size>, \2, <n>, <n>, <n>,",
    ),
    (
        re.compile(
            r"^\| ((?:http://)?<endpoint> \| <member>) "
            rf"\| \d+\.\d+\.\d+ \| {_SIZE} \| (\w+ \| \w+) \| \d+ \| \d+ \| \d+ \|",
            re.MULTILINE,
        ),
        r"| \1 | <version> | <size> | \2 | <n> | <n> | <n> |",
    ),
    # Alarms. Each build of etcd chooses whether Go writes one or two spaces between the fields of a message.
    (re.compile(r"(memberID:<member>) +(?=alarm:)"), r"\1 "),
    # defrag.
    (re.compile(rf"(defragmenting etcd member\[.*\]\. took) {_DURATION}"), r"\1 <time>"),
    # endpoint health.
    (re.compile(rf"took = {_DURATION}"), "took = <time>"),
    (re.compile(rf"\| {_DURATION} \|"), "| <time> |"),
    # lease timetolive: the keys, which the real server lists in no fixed order.
    (re.compile(r"attached keys\(\[([^\]]+)\]\)"), _sorted_keys),
    (re.compile(r'"keys":\[([^\]]+)\]'), _sorted_json_keys),
    (re.compile(r'^(?:"Key" : .*\n){2,}', re.MULTILINE), _sorted_lines),
    # check perf.
    (re.compile(r"Throughput is \d+ writes/s"), "Throughput is <n> writes/s"),
    (re.compile(r"(request took|Stddev is) [\d.]+s"), r"\1 <time>"),
)


class Normaliser:
    """Replaces one server's ids with placeholders, so that the outputs of two servers can be compared."""

    def __init__(self, known: dict[str, str]) -> None:
        """`known` maps this server's literal text (ids, address, scratch path) to placeholders."""
        self._words = dict(known)
        self._lease_count = 0
        self._started = monotonic()

    def learn_leases(self, output: str) -> None:
        """Record lease ids in the order of their grants; call with every raw output, oldest first."""
        found = sorted(
            (match.start(), int(match[1], base))
            for pattern, base in _LEASE_GRANTS
            for match in pattern.finditer(output)
        )
        for _position, lease in found:
            if str(lease) in self._words:
                continue
            self._lease_count += 1
            word = f"<lease{self._lease_count}>"
            self._words[str(lease)] = word
            self._words[f"{lease & 0xFFFFFFFFFFFFFFFF:x}"] = word
            self._words[f"{lease & 0xFFFFFFFFFFFFFFFF:016x}"] = word

    def text(self, output: str) -> str:
        # Longest first: an endpoint is part of the client URL, a short id may be part of a longer one.
        for literal in sorted(self._words, key=len, reverse=True):
            output = re.sub(rf"(?<![0-9A-Za-z]){re.escape(literal)}(?![0-9A-Za-z])", self._words[literal], output)
        for pattern, replacement in _REWRITES:
            output = pattern.sub(replacement, output)
        for pattern in _REMAINING_TTLS:
            output = pattern.sub(self._mask_remaining_ttl, output)
        return output

    def _mask_remaining_ttl(self, match: re.Match[str]) -> str:
        """Masks it if the lease has aged no more than the scenario, with two seconds for rounding."""
        age_s = int(match["granted"]) - int(match["remaining"])
        if not 0 <= age_s <= monotonic() - self._started + 2:
            return match[0]
        start, end = (at - match.start() for at in match.span("remaining"))
        return f"{match[0][:start]}<ttl>{match[0][end:]}"
