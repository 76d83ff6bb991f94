"""The examples of the client's guide work as shown, and they and the recipes pass `mypy --strict`."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.support.manual import ROOT, blocks, section

GUIDE = "docs/guide/client.md"
RECIPES = "docs/guide/client-recipes.md"

PRECISE_TYPES = """
from typing import assert_type

from raftkv.client import AsyncClient, AsyncTransaction, Client, DeleteResult, KeyValue, Op, PutResult, RangeResult

put, get, listing, delete = Op.put("a", "1"), Op.get("a"), Op.range(prefix="a"), Op.delete("b")
mixed: list[Op] = [put, get, listing, delete]
result = Client().txn().then(*mixed).commit()
assert_type(result.of(put), PutResult)
assert_type(result.of(get), KeyValue | None)
assert_type(result.of(listing), RangeResult)
assert_type(result.of(delete), DeleteResult)
assert_type(Client().transact(lambda txn: txn.get("a")), KeyValue | None)


async def read(txn: AsyncTransaction) -> bool:
    return await txn.get("a") is None


async def main() -> None:
    assert_type(await AsyncClient.from_env().namespace("a/").transact(read), bool)
"""


def test_every_example_prints_the_output_in_its_comments(
    client: Client, endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    names = {"client": client}
    for example in blocks("python", section(GUIDE)):
        source = example.replace("127.0.0.1:2379", endpoint)
        exec(compile(source, GUIDE, "exec"), names)
        expected = re.findall(r"^ *print\(.*\)  # (.*)$", example, re.MULTILINE)
        assert capsys.readouterr().out.splitlines() == expected, example
    names["client"].close()  # the first example created its own


def test_examples_pass_mypy_strict(tmp_path: Path) -> None:
    pages = {"guide": GUIDE, "recipes": RECIPES}
    sources = {name: "\n".join(blocks("python", section(page))) for name, page in pages.items()}
    sources["precise"] = PRECISE_TYPES
    for name, source in sources.items():
        (tmp_path / f"{name}.py").write_text(source)
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", *map(str, tmp_path.glob("*.py"))]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
