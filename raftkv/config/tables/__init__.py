"""The table of settings, one module for each subject. Other modules use `SETTINGS` and `FEATURE_GATES`."""

from collections.abc import Mapping
from typing import Final

from raftkv.config.settings import FeatureGate, Setting, index_by_name
from raftkv.config.tables.cluster import CLUSTERING, DISCOVERY
from raftkv.config.tables.features import GATES
from raftkv.config.tables.member import ADDRESSES, MEMBER, REQUESTS
from raftkv.config.tables.operations import COMPACTION, LOGGING, MONITORING, UNSAFE
from raftkv.config.tables.security import AUTH, SECURITY

SETTINGS: Final[Mapping[str, Setting]] = index_by_name(
    (
        MEMBER,
        ADDRESSES,
        REQUESTS,
        CLUSTERING,
        DISCOVERY,
        COMPACTION,
        SECURITY,
        AUTH,
        LOGGING,
        MONITORING,
        UNSAFE,
    )
)
"""Flag name -> row, in the order of the help."""

FEATURE_GATES: Final[Mapping[str, FeatureGate]] = {gate.name: gate for gate in GATES}
