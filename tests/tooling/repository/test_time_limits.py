"""No test has a time limit below PATIENCE_S, unless its name says that it is meant to expire."""

import ast
import re
from pathlib import Path

import pytest

from tests.support.patience import PATIENCE_S

TESTS = Path(__file__).parents[2]
LIMIT_NAME = re.compile(r"timeout(_s)?|patience_s|\w*(TIMEOUT|WAIT|PATIENCE)_S")
LIMIT_POSITIONS = {
    **dict.fromkeys(("join", "result", "settimeout", "terminate", "timeout", "wait", "wait_exit", "with_timeout"), 0),
    **dict.fromkeys(("create_connection", "wait_for", "wait_ready"), 1),
    **dict.fromkeys(("unary_future", "until", "wait_until"), 2),
}
"""The functions that get a limit as a positional argument."""


def _limits(node: ast.AST) -> list[ast.expr | None]:
    match node:
        case ast.keyword(name, value) | ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value):
            return [value] if LIMIT_NAME.fullmatch(name or "") else []
        case ast.arguments():
            pairs = [*zip(node.args[::-1], node.defaults[::-1], strict=False)]
            pairs += zip(node.kwonlyargs, node.kw_defaults, strict=True)
            return [default for parameter, default in pairs if LIMIT_NAME.fullmatch(parameter.arg)]
        case ast.Call(ast.Attribute(event, "wait")) if re.search(r"stop(ping)?$", ast.unparse(event)):
            return []  # the pause of a thread that can be stopped
        case ast.Call(ast.Attribute(_, name) | ast.Name("until" | "wait_until" as name)) if name in LIMIT_POSITIONS:
            return node.args[LIMIT_POSITIONS[name] :][:1]
    return []


def short_limits(source: str) -> list[ast.expr]:
    """The literals and the constants of this module that are too short. 0 is no limit, but a look without waiting."""
    constants = dict(re.findall(r"^(\w+)(?<!EXPIRES_S)(?:: Final)? = ([\d.]+)$", source, re.MULTILINE))

    def is_short(limit: ast.expr | None) -> bool:
        value = float(constants.get(limit.id, 0)) if isinstance(limit, ast.Name) else getattr(limit, "value", None)
        return isinstance(value, int | float) and 0 < value < PATIENCE_S

    return [limit for node in ast.walk(ast.parse(source)) for limit in _limits(node) if is_short(limit)]


def test_no_limit_is_short() -> None:
    paths = [path for path in TESTS.rglob("*.py") if not path.is_relative_to(TESTS / "sim")]  # its time is virtual
    found = [f"{path}:{limit.lineno}" for path in paths for limit in short_limits(path.read_text())]
    assert not found, "use PATIENCE_S, or a name that ends in EXPIRES_S:\n" + "\n".join(found)


@pytest.mark.parametrize("use", ["get(timeout={})", "done.wait({})", "until(f, '', {})", "def f(a, timeout_s={}): ..."])
def test_short_limits_are_found(use: str) -> None:
    constants = "_EXIT_S: Final = 5.0\nPUT_EXPIRES_S = 5\n"
    found = [each for each in (0, 5, 60, "_EXIT_S", "PUT_EXPIRES_S") if short_limits(constants + use.format(each))]
    assert found == [5, "_EXIT_S"]
    assert short_limits("_READ_TIMEOUT_S = 5")
