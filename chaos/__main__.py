import sys

from chaos import cli
from chaos.compare import cli as compare

sys.exit(compare.main() if "--compare" in sys.argv[1:] else cli.main())
