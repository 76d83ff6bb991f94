"""Compares two responses field by field. `known` decides which differences are expected."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from tests.differential.differ import normalise
from tests.differential.differ.client import OK, Reply, Target
from tests.differential.differ.normalise import Flat
from tests.differential.differ.ops import Op, describe

ABSENT: Final = "(absent)"
_MAX_SHOWN: Final = 400


class Difference(NamedTuple):
    """One field in which the two differ. `path` is "code", "text", or a field path."""

    path: str
    etcd: Any
    raftkv: Any

    def __str__(self) -> str:
        return f"{self.path}: etcd {_short(self.etcd)}, raftkv {_short(self.raftkv)}"


@dataclass(slots=True)
class Finding:
    """The differences in one operation. `where` names the part of the operation."""

    op: Op
    place: int
    """Index of the operation in the script; -1 in the clean-up."""
    where: str
    differences: list[Difference]
    etcd: str = ""
    raftkv: str = ""
    recent: list[str] = field(default_factory=list)
    """The preceding calls and their responses, one per line."""
    facts: dict[str, Any] = field(default_factory=dict)
    """Context for the table of known differences, such as the request."""

    @property
    def signature(self) -> str:
        """A key that is equal for findings that probably have the same cause."""
        kind = getattr(self.op, "method", type(self.op).__name__)
        parts = sorted({_shape(each) for each in self.differences})
        return f"{kind} {self.where}: {'; '.join(parts[:4])}"

    def lines(self) -> list[str]:
        shown = [f"  {difference}" for difference in self.differences[:12]]
        hidden = len(self.differences) - len(shown)
        return [
            f"{describe(self.op)} [{self.where}]",
            f"  etcd   returned {self.etcd}",
            f"  raftkv returned {self.raftkv}",
            *shown,
            *([f"  ... and {hidden} more"] if hidden else []),
        ]


def compare_replies(
    method: str, requests: tuple[Any, Any], responses: tuple[Reply, Reply], targets: tuple[Target, Target]
) -> list[Difference]:
    """The differences between etcd's response and raftkv's. Modifies the requests and messages."""
    etcd, raftkv = responses
    if etcd.code != OK or raftkv.code != OK:
        return _different({"code": etcd.code, "text": etcd.text}, {"code": raftkv.code, "text": raftkv.text})
    for response, target in zip(responses, targets, strict=True):
        if "header" in response.message.DESCRIPTOR.fields_by_name:
            normalise.normalise_header(response.message, target)
    if etcd.message == raftkv.message and method not in _TIMED:
        return []
    flats = [
        normalise.flat_response(method, request, response.message, target)
        for request, response, target in zip(requests, responses, targets, strict=True)
    ]
    return compare_flat(flats[0], flats[1])


_TIMED: Final = frozenset({"Maintenance.Status"})
"""Always compared field by field, even if the messages are equal."""


def compare_messages(etcd: Any, raftkv: Any, targets: tuple[Target, Target]) -> list[Difference]:
    """The differences between two messages that have no request, such as events."""
    if etcd == raftkv:
        return []
    return compare_flat(normalise.flat(etcd, targets[0]), normalise.flat(raftkv, targets[1]))


def compare_flat(etcd: Flat, raftkv: Flat) -> list[Difference]:
    return _different(etcd, raftkv)


def compare_lists(name: str, etcd: list[Any], raftkv: list[Any], targets: tuple[Target, Target]) -> list[Difference]:
    """The differences between two lists of messages, item by item. The lengths may differ."""
    differences = []
    for number, (one, other) in enumerate(zip(etcd, raftkv, strict=False)):
        found = compare_messages(one, other, targets)
        differences += [Difference(f"{name}[{number}].{path}", left, right) for path, left, right in found]
    common = min(len(etcd), len(raftkv))
    differences += [Difference(f"{name}[{common + n}]", _line(each), ABSENT) for n, each in enumerate(etcd[common:])]
    differences += [Difference(f"{name}[{common + n}]", ABSENT, _line(each)) for n, each in enumerate(raftkv[common:])]
    return differences


def _different(etcd: Flat, raftkv: Flat) -> list[Difference]:
    paths: Iterable[str] = dict.fromkeys([*etcd, *raftkv])
    return [
        Difference(path, etcd.get(path, ABSENT), raftkv.get(path, ABSENT))
        for path in paths
        if etcd.get(path, ABSENT) != raftkv.get(path, ABSENT)
    ]


def reply_text(response: Reply) -> str:
    if response.code != OK:
        return f"code {response.code}: {response.text!r}"
    return _line(response.message) or "(an empty message)"


def _line(message: Any) -> str:
    """A message on one line, truncated."""
    text = " ".join(str(message).split())
    return text if len(text) <= _MAX_SHOWN else text[:_MAX_SHOWN] + " ..."


def _short(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= _MAX_SHOWN else f"{text[:_MAX_SHOWN]} ... ({len(text)} characters)"


def _shape(difference: Difference) -> str:
    path = "".join(letter for letter in difference.path if not letter.isdigit())
    if difference.path in ("code", "text"):
        return f"{path} {difference.etcd!r} != {difference.raftkv!r}"
    missing = [name for name in ("etcd", "raftkv") if getattr(difference, name) == ABSENT]
    return f"{path} {'missing at ' + missing[0] if missing else 'differs'}"
