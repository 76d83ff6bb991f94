"""Adds to pyproject.toml where this copy of the repository comes from, and what is compiled (compiling.py).

A package index shows README.md without the rest of the repository. So in the package metadata its links become absolute
URLs in the repository that was cloned. If there is none, they are plain text, and images are left out.
"""

from __future__ import annotations

import re
import subprocess
import sys
from email.parser import HeaderParser
from pathlib import Path
from urllib.parse import urlsplit

from setuptools import Distribution, setup
from setuptools.command.sdist import sdist

HERE = Path(__file__).parent
TOP = HERE.parents[1]
SOURCE = "Source"
RELATIVE_LINK = re.compile(r"(?P<image>!?)\[(?P<text>[^]]+)\]\((?!https?:|#)(?P<path>[^)]+)\)")


def repository() -> str:
    """The repository's web address, or "" if it is unknown."""
    if (TOP / "PKG-INFO").exists():  # a source package
        urls = HeaderParser().parsestr((TOP / "PKG-INFO").read_text("utf-8")).get_all("Project-URL", [])
        return next((url for name, _, url in (each.partition(", ") for each in urls) if name == SOURCE), "")
    if not (TOP / ".git").exists():
        return ""
    command = ["git", "-C", str(TOP), "remote", "get-url", "origin"]
    try:
        origin = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    except OSError:  # there is no git
        return ""
    return web_address(origin)


def web_address(origin: str) -> str:
    """The web address of a git remote, without credentials. "" for a local one."""
    if "://" not in origin and (match := re.fullmatch(r"(?:[^@/:]+@)?([^/:]+):(?!/)(.+)", origin)):
        origin = f"ssh://{match[1]}/{match[2]}"  # git@host:owner/name.git
    parts = urlsplit(origin)
    if parts.scheme not in ("http", "https", "ssh", "git") or not parts.hostname:
        return ""
    port = f":{parts.port}" if parts.port and parts.scheme in ("http", "https") else ""
    return f"https://{parts.hostname}{port}/{parts.path.strip('/').removesuffix('.git')}"


def with_absolute_links(readme: str, address: str) -> str:
    def absolute(link: re.Match[str]) -> str:
        if not address:
            return "" if link["image"] else link["text"]
        return f"{link['image']}[{link['text']}]({address}/{'raw' if link['image'] else 'blob'}/HEAD/{link['path']})"

    return RELATIVE_LINK.sub(absolute, readme)


class WithOrigin(Distribution):
    def parse_config_files(self, *arguments: object, **options: object) -> None:
        super().parse_config_files(*arguments, **options)
        address = repository()
        if address:
            pages = {SOURCE: "", "Documentation": "/tree/HEAD/docs", "Issues": "/issues"}
            self.metadata.project_urls = {name: f"{address}{path}" for name, path in pages.items()}
        if self.metadata.long_description:
            self.metadata.long_description = with_absolute_links(self.metadata.long_description, address)


class SdistWithBackend(sdist):
    """A source package must contain the build backend that its pyproject.toml names."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, [*files, *(str(path.relative_to(TOP)) for path in HERE.glob("*.py"))])


if __name__ == "__main__":
    if sys.platform == "win32":  # otherwise pip fails later, while it compiles uvloop
        sys.exit("raftkv does not run on Windows itself. Use it in WSL, or in containers: deploy/cluster.sh up")
    sys.path.insert(0, str(HERE))
    from compiling import settings

    arguments = settings()
    arguments.setdefault("cmdclass", {})["sdist"] = SdistWithBackend
    setup(distclass=WithOrigin, **arguments)
