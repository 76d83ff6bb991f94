"""`raftkv link`: the link of `raftkv.testing` in front of any endpoints, controlled over HTTP.

`server` listens, `control` says what each request does, and `remote` sends the requests of the command line.
"""
