"""Creates objects like those that kube-apiserver stores for pods, with a similar compression ratio.

The same number, size and version always give the same bytes.
"""

from __future__ import annotations

from functools import lru_cache
from random import Random
from typing import Final

PREFIX: Final = b"/registry/pods/"
_WORDS: Final = (
    *("app.kubernetes.io/name", "kube-api-access", "RollingUpdate", "status.podIP", "f:metadata", "f:ownerReferences"),
    *("f:containers", "f:terminationMessagePath", "/dev/termination-log", "File", "IfNotPresent", "Always"),
    *("ClusterFirst", "default-scheduler", "node.kubernetes.io/not-ready", "NoExecute", "ContainersReady"),
    *("PodScheduled", "Initialized", "Ready", "True", "kubelet", "kube-controller-manager", "Update", "FieldsV1"),
    *("v1", "BestEffort", "registry.example/team/app"),
)
_HEAD: Final = b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12"
_ASSUMED_HEAD_BYTES: Final = 18
"""The assumed length of the head. The real one is two bytes less, so an object may be a byte or two short. Do not
correct it: the objects must stay the same."""
_FIELDS: Final = tuple(b"\n" + bytes((len(word),)) + word.encode() for word in _WORDS)
_UNIQUE: Final = b"\n\x10%016x"
"""A field with a unique id or time."""
_WORD_SHARE: Final = 0.82
_FIXED_SHARE: Final = 0.9
"""Fraction of the fields that an update of the status does not change."""
_NAMESPACES: Final = 200
_DISTINCT_BYTES: Final = 16_000_000
"""Total size of different objects. A compressor does not look back that far, and creating them takes half a second."""
_MAX_DISTINCT: Final = 4096


def key(number: int) -> bytes:
    """Successive numbers are in different namespaces, so their keys are far apart."""
    return b"%bns-%03d/app-%08d" % (PREFIX, number % _NAMESPACES, number)


def pod(number: int, size_bytes: int, version: int = 0) -> bytes:
    """About `size_bytes` long. Versions differ in about a tenth, as after an update of the status."""
    fixed, moving = Random(number), Random(f"{number}/{version}")
    share, fixed_bits, moving_bits = fixed.random, fixed.getrandbits, moving.getrandbits
    word_bits = len(_FIELDS).bit_length()
    parts, length = [_HEAD], _ASSUMED_HEAD_BYTES
    while length < size_bytes:
        at = share()
        if at < _WORD_SHARE:
            # Random.choice does the same, but takes three times as long.
            word = fixed_bits(word_bits)
            while word >= len(_FIELDS):
                word = fixed_bits(word_bits)
            part = _FIELDS[word]
        else:
            part = _UNIQUE % (moving_bits if at > _FIXED_SHARE else fixed_bits)(64)
        parts.append(part)
        length += len(part)
    return b"".join(parts)[:size_bytes]


@lru_cache(maxsize=4)
def stock(size_bytes: int, version: int = 0) -> tuple[bytes, ...]:
    """Different objects, which keys use in turn: creating one for each key would take longer than storing it."""
    count = min(max(_DISTINCT_BYTES // size_bytes, 1), _MAX_DISTINCT)
    return tuple(pod(number, size_bytes, version) for number in range(count))
