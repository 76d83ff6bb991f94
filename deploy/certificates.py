"""`raftkv certs --force` under its earlier name. In the image this is /opt/raftkv/share/certificates.py."""

import sys

from raftkv.__main__ import main

if __name__ == "__main__":
    sys.argv[:1] = ["raftkv", "certs", "--force"]
    sys.exit(main())
