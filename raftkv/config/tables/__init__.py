"""The table of settings, one module for each subject. Other modules use `SETTINGS` and `FEATURE_GATES`."""

from collections.abc import Mapping
from typing import Final

from raftkv.config.settings import FeatureGate, Setting
from raftkv.config.tables.cluster import CLUSTERING, DISCOVERY
from raftkv.config.tables.features import GATES
from raftkv.config.tables.member import ADDRESSES, MEMBER, REQUESTS
from raftkv.config.tables.operations import COMPACTION, LOGGING, MONITORING, UNSAFE
from raftkv.config.tables.security import AUTH, SECURITY

SECTIONS: Final[Mapping[str, tuple[Setting, ...]]] = {
    "Member": MEMBER,
    "Addresses": ADDRESSES,
    "Requests and connections": REQUESTS,
    "Clustering": CLUSTERING,
    "Discovery": DISCOVERY,
    "Compaction and checks": COMPACTION,
    "Security": SECURITY,
    "Authentication": AUTH,
    "Logging": LOGGING,
    "Monitoring": MONITORING,
    "Unsafe": UNSAFE,
}
"""Heading in the help -> rows."""

SETTINGS: Final[Mapping[str, Setting]] = {each.name: each for rows in SECTIONS.values() for each in rows}
"""Flag name -> row, in the order of the help."""
assert len(SETTINGS) == sum(map(len, SECTIONS.values())), "two settings have the same name"

FEATURE_GATES: Final[Mapping[str, FeatureGate]] = {gate.name: gate for gate in GATES}
