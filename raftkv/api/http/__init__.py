"""The plain HTTP pages: health, version, metrics, and what a member knows of itself. Begins in `pages`."""
