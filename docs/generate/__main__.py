"""`python -m docs.generate` rewrites the generated pages."""

from docs.generate import PAGES

for path, render in PAGES.items():
    path.write_text(render())
