"""The same backup in S3-compatible storage."""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.system.launcher.ports import free_port
from raftkv.tools.backup.errors import TargetError, TargetFull
from raftkv.tools.backup.targets import s3
from tests.support.backup_service import S3_KEYS, Backup, hashes_of
from tests.support.http_server import serving
from tests.support.processes import Server


def target_at(endpoint: str) -> s3.S3Target:
    return s3.S3Target("s3://backups/cluster-1", S3_KEYS | {"AWS_ENDPOINT_URL": endpoint})


@pytest.mark.slow
def test_a_bucket_holds_a_backup_of_every_revision(
    raftkv_server: Server, client: Client, s3_server: str, tmp_path: Path
) -> None:
    endpoint = {"AWS_ENDPOINT_URL": s3_server}
    first = client.put("k", "first").revision
    services = []
    for number in range(2):
        (tmp_path / str(number)).mkdir()
        place = "s3://backups/cluster-1"
        services.append(Backup(place, raftkv_server.endpoint, tmp_path / str(number), endpoint))
        services[-1].start()
    one, other = services
    try:
        for each in services:
            each.wait_for(first)
        revisions = [client.put(f"k{number}", "v" * 1000).revision for number in range(100)]
        one.wait_for(revisions[49])
        one.kill()
        other.wait_for(revisions[-1])
        for revision, expected in hashes_of(client, (revisions[0], revisions[-1])).items():
            assert one.hash_at(str(revision), tmp_path / f"{revision}.db") == expected
        verified = one.run("verify", "--max-age=2m")
        assert verified.returncode == 0, verified.stderr
    finally:
        one.kill()
        other.kill()
    logs = one.log.read_text() + other.log.read_text()
    assert S3_KEYS["AWS_SECRET_ACCESS_KEY"] not in logs


@pytest.mark.slow
def test_a_large_file_may_take_longer_than_a_request(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("obstore")
    monkeypatch.setattr(s3, "TIMEOUT", "1s")
    monkeypatch.setattr(s3, "RANGE_BYTES", 256 << 10)
    content = os.urandom(2 << 20)

    class SlowStorage(BaseHTTPRequestHandler):
        """It sends 512 KiB a second."""

        def do_GET(self) -> None:
            first, _, last = self.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")
            begin, end = int(first), int(last or len(content) - 1) + 1
            self._begin(206 if "Range" in self.headers else 200, content[begin:end], begin)
            with suppress(ConnectionError):
                for at in range(begin, end, 64 << 10):
                    self.wfile.write(content[at : min(at + (64 << 10), end)])
                    time.sleep(0.125)

        def _begin(self, status: int, body: bytes, begin: int = 0) -> None:
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Content-Range", f"bytes {begin}-{begin + len(body) - 1}/{len(content)}")
            self.send_header("ETag", '"1"')
            self.send_header("Last-Modified", "Mon, 21 Dec 2026 00:00:00 GMT")
            self.end_headers()

    with serving(SlowStorage) as address:
        target = target_at(address)
        assert b"".join(target.chunks("g/base.db")) == content
        assert target.get("g/log") == content


@pytest.mark.slow
def test_a_copy_of_the_store_reaches_a_bucket_over_a_slow_line(monkeypatch: pytest.MonkeyPatch) -> None:
    """All requests at a time share the line, and each must end in time."""
    pytest.importorskip("obstore")
    monkeypatch.setattr(s3, "TIMEOUT", "1s")
    monkeypatch.setattr(s3, "PART_BYTES", 1 << 20)
    content, line, parts = os.urandom(8 << 20), threading.Lock(), dict[str, bytes]()

    class SlowStorage(BaseHTTPRequestHandler):
        """It takes 4 MiB a second."""

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            kind, more = "InitiateMultipartUpload", "<UploadId>1</UploadId>"
            if "uploadId=" in self.path:
                kind, more = "CompleteMultipartUpload", '<ETag>"1"</ETag>'
            self._answer(f"<{kind}Result><Bucket>b</Bucket><Key>k</Key>{more}</{kind}Result>".encode())

        def do_PUT(self) -> None:
            left, body = int(self.headers["Content-Length"]), b""
            while left:
                with line:
                    chunk = self.rfile.read(min(left, 128 << 10))
                    time.sleep(1 / 32)
                if not chunk:
                    return
                left, body = left - len(chunk), body + chunk
            parts[self.path.partition("partNumber=")[2].partition("&")[0]] = body
            self._answer(b"")

        def do_DELETE(self) -> None:
            self._answer(b"")

        def _answer(self, body: bytes) -> None:
            with suppress(ConnectionError):
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.send_header("ETag", '"1"')
                self.end_headers()
                self.wfile.write(body)

    with serving(SlowStorage) as address:
        target_at(address).put("g/base.db", content)
    assert b"".join(parts[number] for number in sorted(parts, key=int)) == content


def test_a_large_store_is_sent_in_no_more_parts_than_s3_takes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    obstore = pytest.importorskip("obstore")
    store, sent = tmp_path / "store", []
    store.touch()
    os.truncate(store, 200 << 30)  # without blocks on the disk
    monkeypatch.setattr(obstore, "put", lambda *_arguments, chunk_size=5 << 20, **_named: sent.append(chunk_size))
    target_at(f"http://127.0.0.1:{free_port()}").put("g/base.db", store)
    assert sent[0] * 10_000 >= 200 << 30


@pytest.mark.parametrize(
    ("status", "code", "error"),
    [
        (403, "QuotaExceeded", TargetFull),  # Ceph
        (400, "XMinioAdminBucketQuotaExceeded", TargetFull),
        (403, "AccessDenied", TargetError),
    ],
)
def test_a_full_bucket_is_told_from_other_failures(status: int, code: str, error: type[TargetError]) -> None:
    """Then the service deletes what is too old. Otherwise the bucket would stay full."""
    pytest.importorskip("obstore")

    class FullStorage(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            body = f'<?xml version="1.0" encoding="UTF-8"?><Error><Code>{code}</Code></Error>'.encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with serving(FullStorage) as address, pytest.raises(TargetError, match=code) as failed:
        target_at(address).put("g/log", b"log")
    assert failed.type is error
