"""`python -m tests.differential.differ`; see `cli`."""

from tests.differential.differ.campaign import interrupt_on_sigterm
from tests.differential.differ.cli import main

if __name__ == "__main__":
    interrupt_on_sigterm()
    raise SystemExit(main())
