"""Small git repositories, for tools that identify what they have checked."""

import os
import shutil
import subprocess

import pytest


def commit_all(directory):
    """Commits all files of a directory, which becomes a repository if it is none."""
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    script = "git init -q && git add -A && git -c user.name=test -c user.email=test@localhost commit -qm test"
    # The user's own settings may ask for a signature.
    environment = os.environ | {"GIT_CONFIG_GLOBAL": os.devnull}
    subprocess.run(script, shell=True, cwd=directory, env=environment, check=True)
