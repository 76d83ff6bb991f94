"""The metrics of a member: the tables of all families, the text format, and process metrics.

Nothing here runs per request: other components keep plain counters, and a scrape reads them. `api.http.metric_readers`
connects the two with one reader function per family.
"""

from raftkv.observability.metrics.exposition import CONTENT_TYPE, Exposition, Labels, Reader
from raftkv.observability.metrics.process import Descriptors, max_virtual_memory_bytes, process_text
from raftkv.observability.metrics.tables import ALL_FAMILIES, BY_NAME, EXTENSIVE, bounds, new_histogram

__all__ = [
    "ALL_FAMILIES",
    "BY_NAME",
    "CONTENT_TYPE",
    "EXTENSIVE",
    "Descriptors",
    "Exposition",
    "Labels",
    "Reader",
    "bounds",
    "max_virtual_memory_bytes",
    "new_histogram",
    "process_text",
]
