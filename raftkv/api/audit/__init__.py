"""The audit log: one line for each write and for each rejected call.

`calls` observes the outcome of each call, `requests` extracts what it touched, and `recorder` sends the record to a
separate process (`writer`). Formatting and writing a line takes longer than many puts do, so the member does neither.
"""
