"""The build backend of pyproject.toml: setuptools, with the `setup.py` next to this file."""

from __future__ import annotations

from pathlib import Path

from setuptools import build_meta

SETUP = str(Path(__file__).with_name("setup.py"))


class _Backend(build_meta._BuildMetaBackend):  # noqa: SLF001  # setuptools has no other way to name the file
    def run_setup(self, setup_script: str = SETUP) -> None:
        super().run_setup(setup_script)


_backend = _Backend()
build_editable = _backend.build_editable
build_sdist = _backend.build_sdist
build_wheel = _backend.build_wheel
get_requires_for_build_editable = _backend.get_requires_for_build_editable
get_requires_for_build_sdist = _backend.get_requires_for_build_sdist
get_requires_for_build_wheel = _backend.get_requires_for_build_wheel
prepare_metadata_for_build_editable = _backend.prepare_metadata_for_build_editable
prepare_metadata_for_build_wheel = _backend.prepare_metadata_for_build_wheel
