"""The metrics of a member: the tables of all families, the text format, and process metrics.

Nothing here runs per request: other components keep plain counters, and a scrape reads them. `api.http.metric_readers`
connects the two with one reader function per family.
"""
