"""The command `raftkv rebuild`: arguments and output. tests/unit/tools tests the rebuild itself."""

from pathlib import Path
from typing import Any

import pytest

from raftkv.cli.main import run
from raftkv.storage.wal.records import LogPosition
from raftkv.tools.snapshot.rebuild import Rebuilt

Capture = pytest.CaptureFixture[str]


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        ([], "raftkv: --data-dir and --from must be given\n        See `raftkv rebuild --help`"),
        (["--data-dir=/x"], "raftkv: --from must be given\n"),
        (["--data-dir=/x", "--from=peer:2380"], "raftkv: --from: URL 'peer:2380' must start with http://"),
        (["--data-dir=/x", "--from=http://p:1", "--cacert=c"], "raftkv: --cacert needs an https:// URL, not"),
        (["--data-dir=/x", "--from=https://p:1", "--key=k"], "raftkv: --cert and --key must be given together"),
        (["--data-dir=/x", "--from=http://p:1", "y"], "raftkv: unexpected argument 'y'\n"),
    ],
)
def test_usage_errors(argv: list[str], message: str, capsys: Capture) -> None:
    """F-02."""
    assert run(["rebuild", *argv]) == 2
    assert capsys.readouterr().err.startswith(message)


def test_missing_member_is_reported(tmp_path: Path, capsys: Capture) -> None:
    assert run(["rebuild", f"--data-dir={tmp_path}", "--from=http://127.0.0.1:1"]) == 1
    assert capsys.readouterr().err.startswith(
        f"raftkv: there is no WAL in {tmp_path}/member/wal, so there is no member"
    )
    assert list(tmp_path.iterdir()) == []


KEPT = Rebuilt(0xABC, "m2", 81_920, LogPosition(40, 2), LogPosition(41, 2), log_restarted=False)


@pytest.mark.parametrize(
    ("rebuilt", "log"),
    [
        (KEPT, "Its log was kept; the next start applies 1 more entry from it."),
        (KEPT._replace(last=LogPosition(45, 2)), "Its log was kept; the next start applies 5 more entries from it."),
        (KEPT._replace(last=KEPT.snapshot), "Its log was kept."),
        (KEPT._replace(last=KEPT.snapshot, log_restarted=True), "Its log now starts after entry 40."),
    ],
)
def test_report(rebuilt: Rebuilt, log: str, monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    calls: list[Any] = []

    async def rebuild(*args: Any) -> Rebuilt:
        calls.append(args)
        return rebuilt

    monkeypatch.setattr("raftkv.cli.commands.rebuild.rebuild", rebuild)
    assert run(["rebuild", "--data-dir=/d", "--from=http://Peer:2380/"]) == 0
    assert calls == [(Path("/d"), Path("/d/member/wal"), "http://Peer:2380", None, None)]
    out = capsys.readouterr().out
    assert out.startswith(f"Member abc has the store of m2 as of entry 40, 81,920 bytes. {log}\nStart it now.")
    assert "raftkv alarm disarm" in out
    assert run(["rebuild", "--data-dir=/d", "--wal-dir=/w", "--from=http://p:2380"]) == 0
    assert calls[1][:2] == (Path("/d"), Path("/w"))
