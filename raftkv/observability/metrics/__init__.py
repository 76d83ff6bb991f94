"""The metrics of a member: the tables of all families, the text format, and the figures of the process.

Nothing here runs for each request: other parts keep plain counters, and a scrape reads them. `api.pages.metric_readers`
connects the two with one reader function for each family.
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
