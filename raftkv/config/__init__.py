"""Configuration: the table of all settings, and the loader that turns flags, ETCD_* variables or YAML into a `Config`.

    config = loader.load(argv, environ)

Owns names, defaults and checks. A `Config` is plain data and knows nothing of the server.
"""
