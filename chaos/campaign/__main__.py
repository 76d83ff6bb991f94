import sys

from chaos.campaign.cli import main

sys.exit(main())
