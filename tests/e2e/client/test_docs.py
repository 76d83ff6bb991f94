"""The examples in docs/guide/client.md work as shown."""

import re
from pathlib import Path

import pytest

from raftkv.client import Client

PAGE = Path(__file__).parents[3] / "docs" / "guide" / "client.md"


def examples() -> list[str]:
    return re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)


def test_every_example_prints_the_output_in_its_comments(
    client: Client, endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    names = {"client": client}
    for example in examples():
        source = example.replace("127.0.0.1:2379", endpoint)
        exec(compile(source, str(PAGE), "exec"), names)
        expected = re.findall(r"^ *print\(.*\)  # (.*)$", example, re.MULTILINE)
        assert capsys.readouterr().out.splitlines() == expected, example
    names["client"].close()  # the first example created its own
