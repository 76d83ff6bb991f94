"""The S3 target, against a mock on loopback: outages, private CAs, untidy settings, shared buckets, roles."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from raftkv.system import certificates
from raftkv.system.launcher.ports import free_port
from raftkv.tools.backup.bases import read_back
from raftkv.tools.backup.catalog import read_catalog
from raftkv.tools.backup.errors import BackupError, CorruptBackup, TargetError, TargetForbidden, TargetFull
from raftkv.tools.backup.targets import s3
from raftkv.tools.backup.targets.s3_settings import read_settings
from tests.support.backup_service import S3_KEYS
from tests.support.certificates import Authority
from tests.support.http_server import serving

obstore = pytest.importorskip("obstore")

GENERATION = "20261221T160000Z-1f2e3d4c"
FILE = f"{GENERATION}/status.json"
ROLE = {"AccessKeyId": "role-key", "SecretAccessKey": "role-secret", "Expiration": "2100-01-01T00:00:00Z"}
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}


class Request(NamedTuple):
    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]


class Response(NamedTuple):
    status: int
    body: bytes = b""
    headers: Mapping[str, str] = {}


def error(status: int, code: str, message: str = "") -> Response:
    return Response(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())


class Bucket:
    """A mock of S3. `hook` can override any response."""

    def __init__(self) -> None:
        self.url = ""
        self.objects = {f"c1/{FILE}": b"{}"}
        self.abort = Response(204)
        self.locked: set[str] = set()
        self.requests: list[Request] = []
        self.hook: Callable[[Request], Response | None] = lambda _request: None

    def target(self, location: str = "s3://backups/c1", **variables: str) -> s3.S3Target:
        # The metadata endpoint too: whatever goes wrong, the library must look for credentials nowhere else.
        endpoints = {"AWS_ENDPOINT_URL": self.url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": self.url}
        return s3.S3Target(location, S3_KEYS | endpoints | variables)

    def respond(self, request: Request, body: bytes) -> Response:
        self.requests.append(request)
        key = request.path.removeprefix("/backups/")
        if response := self.hook(request):
            return response
        if "list-type" in request.query:
            return self._list(request.query)
        if "delete" in request.query:
            return self._delete(re.findall("<Key>(.*?)</Key>", body.decode()))
        if request.method == "DELETE" and "uploadId" in request.query:
            return self.abort
        if request.method == "DELETE":
            if key in self.locked:
                return error(403, "AccessDenied", "Object is locked")
            return error(404, "NoSuchKey") if self.objects.pop(key, None) is None else Response(204)
        if request.method == "POST":
            return Response(200, b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>")
        if request.method == "PUT":
            self.objects[key + request.query.get("partNumber", "")] = body
            return Response(200)
        if key not in self.objects:
            return error(404, "NoSuchKey")
        content = self.objects[key]
        if "range" not in request.headers:
            return Response(200, content)
        first, last = map(int, request.headers["range"].removeprefix("bytes=").split("-"))
        return Response(206, content[first : last + 1], {"Content-Range": f"bytes {first}-{last}/{len(content)}"})

    def _delete(self, keys: list[str]) -> Response:
        rows = []
        for key in keys:
            if key in self.locked:
                rows.append(
                    f"<Error><Key>{key}</Key><Code>AccessDenied</Code><Message>Object is locked</Message></Error>"
                )
            else:
                self.objects.pop(key, None)
                rows.append(f"<Deleted><Key>{key}</Key></Deleted>")
        return Response(200, f"<DeleteResult>{''.join(rows)}</DeleteResult>".encode())

    def _list(self, query: dict[str, str]) -> Response:
        prefix, entries = query.get("prefix", ""), set()
        for key in self.objects:
            if key.startswith(prefix) and key > query.get("start-after", ""):
                directory, slash, _ = key.removeprefix(prefix).partition("/")
                if slash and "delimiter" in query:
                    entries.add(f"<CommonPrefixes><Prefix>{escape(prefix + directory)}/</Prefix></CommonPrefixes>")
                else:
                    details = "<Size>0</Size><LastModified>2026-12-21T00:00:00Z</LastModified>"
                    entries.add(f"<Contents><Key>{escape(key)}</Key>{details}</Contents>")
        return Response(200, f"<ListBucketResult>{''.join(sorted(entries))}</ListBucketResult>".encode())


@contextmanager
def running(tls: ssl.SSLContext | None = None) -> Iterator[Bucket]:
    bucket = Bucket()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url, headers = urlsplit(self.path), {name.lower(): value for name, value in self.headers.items()}
            request = Request(self.command, unquote(url.path), dict(parse_qsl(url.query, True)), headers)
            response = bucket.respond(request, self.rfile.read(int(headers.get("content-length", 0))))
            with suppress(OSError):
                self.send_response(response.status)
                for name, value in {"Content-Length": str(len(response.body)), "ETag": "1", **response.headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.body)

        do_DELETE = do_PUT = do_POST = do_GET  # noqa: N815

    with serving(Handler, tls) as bucket.url:
        yield bucket


@pytest.fixture(scope="module", autouse=True)
def _one_system_ca(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Each target loads the system's CAs several times, which would take most of the time of these tests."""
    authority = Authority(tmp_path_factory.mktemp("system"), "system")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(authority.ca))
        patch.setenv("SSL_CERT_DIR", str(authority.directory))
        yield


@pytest.fixture(autouse=True)
def _only_loopback(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Iterator[None]:
    """A request for any other host goes to a closed port. And no test may see a panic."""
    for name, value in (
        ("http", f"127.0.0.1:{free_port()}"),
        ("https", f"127.0.0.1:{free_port()}"),
        ("no", "127.0.0.1"),
    ):
        monkeypatch.setenv(f"{name}_proxy", value)
        monkeypatch.setenv(f"{name}_proxy".upper(), value)
    monkeypatch.setattr(s3, "FIRST_BACKOFF_S", 0.001)
    yield
    assert "panicked" not in capfd.readouterr().err


@pytest.fixture
def bucket() -> Iterator[Bucket]:
    with running() as made:
        yield made


@pytest.fixture
def private_bucket(tmp_path: Path) -> Iterator[Bucket]:
    """Its CA is tmp_path/ca.pem."""
    pair, tls = Authority(tmp_path).server(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pair.cert, pair.key)
    with running(tls) as made:
        yield made


def failing(times: int, when: Callable[[Request], bool], response: Response) -> Callable[[Request], Response | None]:
    left = [response] * times
    return lambda request: left.pop() if left and when(request) else None


def is_presigned(request: Request) -> bool:
    return "X-Amz-Signature" in request.query


def forbids_presigned(request: Request) -> Response | None:
    return error(403, "AccessDenied") if is_presigned(request) else None


# --- outages ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "fault",
    [
        error(503, "SlowDown"),
        Response(429, b"<html>Too many requests</html>"),
        Response(206, b"", {"Content-Length": "1000", "Content-Range": "bytes 1000-1999/3000", "ETag": "2"}),
    ],
    ids=["503", "429", "connection lost"],
)
def test_a_download_resumes_where_it_failed(
    bucket: Bucket, fault: Response, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(s3, "RANGE_BYTES", 1000)
    content = bucket.objects[f"c1/{FILE}"] = os.urandom(3000)
    bucket.hook = failing(7, lambda request: request.headers.get("range") == "bytes=1000-1999", fault)
    assert bucket.target().get(FILE) == content
    assert [each.headers.get("range") for each in bucket.requests].count("bytes=0-999") == 1
    assert caplog.text.count("Retrying") == 1


def test_a_listing_is_retried(bucket: Bucket) -> None:
    bucket.hook = failing(4, lambda _request: True, error(500, "InternalError"))
    assert bucket.target().names() == [FILE]


def test_an_upload_retries_only_the_failed_part(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3, "PART_BYTES", 1000)
    content = os.urandom(3000)
    bucket.hook = failing(3, lambda request: request.query.get("partNumber") == "2", error(503, "SlowDown"))
    bucket.target().put("part", content)
    assert b"".join(bucket.objects[f"c1/part{number}"] for number in (1, 2, 3)) == content
    assert [each.query.get("partNumber") for each in bucket.requests].count("1") == 1


def test_a_lasting_outage_fails_with_its_error_code(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3, "RETRY_S", 0.1)
    bucket.hook = lambda _request: error(503, "SlowDown")
    with pytest.raises(TargetError, match="responded with 503 SlowDown"):
        bucket.target().get(FILE)


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (error(403, "InvalidAccessKeyId", "test-key is\nunknown."), r"403 InvalidAccessKeyId \(\*\*\* is unknown\)"),
        (error(403, "SignatureDoesNotMatch"), "403 SignatureDoesNotMatch. Check AWS_SECRET_ACCESS_KEY"),
        (error(404, "NoSuchBucket"), "404 NoSuchBucket. Create the bucket"),
        (error(400, "AuthorizationHeaderMalformed", "expecting &apos;eu-west-1&apos;"), "'eu-west-1'.*AWS_REGION"),
        (error(301, "PermanentRedirect"), "PermanentRedirect.*AWS_REGION"),
        (Response(403, b"<html>\n<h1>A proxy</h1>"), "403 Forbidden$"),
    ],
)
def test_a_rejection_is_one_line_and_is_not_retried(bucket: Bucket, response: Response, expected: str) -> None:
    bucket.hook, target = lambda _request: response, bucket.target()
    for call in (target.names, lambda: target.get(FILE), lambda: target.put(FILE, b"x")):
        with pytest.raises(TargetError, match=f"^cannot .* s3://backups/c1: 127.0.0.1:\\d+ responded .*{expected}"):
            call()
    assert len(bucket.requests) == 5, "the first listing checks the connection, and takes both of its routes"


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (403, "QuotaExceeded", TargetFull),  # Ceph
        (400, "XMinioAdminBucketQuotaExceeded", TargetFull),
        (403, "AccessDenied", TargetForbidden),
        (403, "InvalidObjectState", TargetForbidden),
        (403, "SignatureDoesNotMatch", TargetError),
    ],
)
def test_a_full_or_forbidden_bucket_is_recognised(
    bucket: Bucket, status: int, code: str, expected: type[TargetError]
) -> None:
    """The service then deletes expired files, or does without reading back."""
    bucket.hook = lambda _request: error(status, code)
    with pytest.raises(TargetError, match=code) as failed:
        bucket.target().put(FILE, b"log")
    assert failed.type is expected


def test_a_large_upload_fits_the_part_limit_and_a_slow_link(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Parts in flight share the bandwidth. With the library's default of 12, all of them time out on a slow link."""
    store, options = tmp_path / "store", {}
    store.touch()
    os.truncate(store, 200 << 30)  # sparse
    monkeypatch.setattr("obstore.put", lambda *_arguments, **named: options.update(named))
    bucket.target().put(FILE, store)
    assert options["chunk_size"] * 10_000 >= 200 << 30
    assert options["max_concurrency"] <= 2


def test_a_wrong_address_is_not_retried(bucket: Bucket, caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(TargetError, match="Connection refused"):
        bucket.target(AWS_ENDPOINT_URL=f"http://127.0.0.1:{free_port()}").names()
    with pytest.raises(TargetError, match="does not speak TLS"):
        bucket.target(AWS_ENDPOINT_URL=bucket.url.replace("http", "https")).names()
    assert "Retrying" not in caplog.text


# --- ranges -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def large(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> bytes:
    """The content of FILE, which takes several ranges."""
    monkeypatch.setattr(s3, "RANGE_BYTES", 100_000)
    content = bucket.objects[f"c1/{FILE}"] = os.urandom(950_000)
    return content


def without_206(content: bytes, sends_range: bool) -> Callable[[Request], Response | None]:
    def hook(request: Request) -> Response | None:
        if not sends_range or "range" not in request.headers:
            return Response(200, content)
        first, last = map(int, request.headers["range"].removeprefix("bytes=").split("-"))
        return Response(200, content[first : last + 1], {"Content-Range": f"bytes {first}-{last}/{len(content)}"})

    return hook


@pytest.mark.parametrize("start", [0, 100_000, 949_999])
@pytest.mark.parametrize("sends_range", [True, False], ids=["rclone", "Range is ignored"])
def test_a_range_may_have_status_200(bucket: Bucket, large: bytes, sends_range: bool, start: int) -> None:
    bucket.hook = without_206(large, sends_range)
    assert b"".join(bucket.target().chunks(FILE, start)) == large[start:]


@pytest.mark.parametrize("sends_range", [True, False], ids=["rclone", "Range is ignored"])
def test_a_download_without_ranges_survives_a_lost_connection(bucket: Bucket, large: bytes, sends_range: bool) -> None:
    cut = Response(200, large[:700_000], {"Content-Length": str(len(large))})
    cuts, whole = failing(3, lambda request: "range" not in request.headers, cut), without_206(large, sends_range)
    bucket.hook = lambda request: cuts(request) or whole(request)
    assert bucket.target().get(FILE) == large


@pytest.mark.parametrize(
    "response",
    [error(200, "AccessDenied"), Response(206, b"short", {"Content-Range": "bytes 100000-199999/950000"})],
    ids=["an error page", "a short range"],
)
def test_other_bytes_do_not_pass_for_a_range(bucket: Bucket, large: bytes, response: Response) -> None:
    chunks = bucket.target().chunks(FILE)
    assert next(chunks) == large[:100_000]
    bucket.hook = lambda _request: response
    with pytest.raises(TargetError, match="something other than"):
        next(chunks)


def test_reading_back_downloads_only_both_ends(bucket: Bucket, large: bytes, tmp_path: Path) -> None:
    (tmp_path / "base").write_bytes(large)
    read_back(bucket.target(), FILE, tmp_path / "base")
    ranges = [each.headers["range"] for each in bucket.requests if "range" in each.headers]
    assert ranges == ["bytes=0-99999", "bytes=850000-949999"]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda data: b"",
        lambda data: data[:1000],
        lambda data: data[:-1],
        lambda data: data + b"x",
        lambda data: bytes(100) + data[100:],
        lambda data: data[:-100] + bytes(100),
    ],
    ids=["empty", "only its start", "a byte less", "a byte more", "another start", "another end"],
)
def test_reading_back_notices_another_object(
    bucket: Bucket, large: bytes, tmp_path: Path, spoil: Callable[[bytes], bytes]
) -> None:
    (tmp_path / "base").write_bytes(large)
    bucket.objects[f"c1/{FILE}"] = spoil(large)
    with pytest.raises(CorruptBackup, match="other bytes"):
        read_back(bucket.target(), FILE, tmp_path / "base")


# --- failures with status 200 -----------------------------------------------------------------------------------------

PAGES = [error(200, "AccessDenied"), Response(200, b"<!DOCTYPE html>\n<html><body>Log in</body></html>")]


def page(key: str = "", is_truncated: str = "true", token: str = "") -> Response:
    body = f"<IsTruncated>{is_truncated}</IsTruncated><NextContinuationToken>{escape(token)}</NextContinuationToken>"
    body += key and f"<Contents><Key>c1/{key}</Key></Contents>"
    xmlns = "http://s3.amazonaws.com/doc/2006-03-01/"
    return Response(200, f'<ListBucketResult xmlns="{xmlns}">{body}</ListBucketResult>'.encode())


@pytest.mark.parametrize("prefix", ["c1/", f"c1/{GENERATION}/"], ids=["histories", "files"])
@pytest.mark.parametrize(
    "response",
    [
        *PAGES,
        Response(200),
        Response(200, b"<ListAllMyBucketsResult><Buckets/></ListAllMyBucketsResult>"),
        Response(200, b"<ListBucketResult><IsTruncated>false</IsTruncated>"),
        page(),
        page(token="same"),
    ],
    ids=["XML", "HTML", "empty", "another root", "cut off", "no token", "the same token"],
)
def test_an_incomplete_listing_is_an_error(bucket: Bucket, prefix: str, response: Response) -> None:
    bucket.hook = lambda request: response if request.query.get("prefix") == prefix else None
    with pytest.raises(TargetError, match=r"something other than a listing|is truncated"):
        read_catalog(bucket.target())


def test_a_listing_follows_its_tokens(bucket: Bucket) -> None:
    odd, names = "a+b/= &#é", [f"{GENERATION}/{each}" for each in "ab"]
    pages = {"": page(names[0], token=odd), odd: page(token="last"), "last": page(names[1], "false", "last")}
    bucket.hook = lambda request: (
        None if "delimiter" in request.query else pages[request.query.get("continuation-token", "")]
    )
    assert bucket.target().names() == names


@pytest.mark.parametrize("response", PAGES, ids=["XML", "HTML"])
def test_an_error_page_is_not_a_corrupt_file(bucket: Bucket, response: Response) -> None:
    """A history with a corrupt manifest or status seems to end earlier, so it might expire."""
    bucket.hook = lambda request: response if request.path.endswith(FILE) else None
    with pytest.raises(TargetError, match="something other than the file"):
        read_catalog(bucket.target())


def test_a_transient_error_with_status_200_is_retried(bucket: Bucket) -> None:
    target = bucket.target()
    for call, expected in ((target.names, [FILE]), (lambda: target.get(FILE), b"{}")):
        bucket.hook = failing(3, lambda _request: True, error(200, "InternalError"))
        assert call() == expected


def test_an_upload_that_ends_with_an_error_page_fails(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3, "PART_BYTES", 1000)
    bucket.hook = lambda request: PAGES[0] if request.method == "POST" and "uploadId" in request.query else None
    with pytest.raises(TargetError):
        bucket.target().put(FILE, bytes(3000))


def test_a_bucket_that_forbids_presigned_urls_is_listed_with_a_warning(
    bucket: Bucket, caplog: pytest.LogCaptureFixture
) -> None:
    bucket.hook, target = forbids_presigned, bucket.target()
    assert target.names() == target.names() == [FILE]
    assert caplog.text.count("with a presigned URL (status 403)") == 1


@pytest.mark.parametrize(("has_listed", "failures"), [(False, 5), (True, 5)])
def test_an_outage_does_not_end_the_checks_of_listings(bucket: Bucket, has_listed: bool, failures: int) -> None:
    target = bucket.target()
    if has_listed:
        target.names()
    outage = failing(failures, is_presigned, error(503, "SlowDown"))
    bucket.hook = lambda request: outage(request) or PAGES[0]
    with pytest.raises(TargetError, match="something other than a listing"):
        target.names()


@pytest.mark.parametrize("variable", ["http_proxy", "all_proxy"])
def test_a_listing_takes_the_proxy_unless_its_network_is_exempt(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.delenv("http_proxy")
    monkeypatch.delenv("HTTP_PROXY")
    with running() as proxy:
        for no_proxy, used, unused in (("", proxy, bucket), ("example.com, 127.0.0.0/8", bucket, proxy)):
            for name, value in ((variable, proxy.url), ("no_proxy", no_proxy)):
                monkeypatch.setenv(name, value)
                monkeypatch.setenv(name.upper(), value)
            used.requests, unused.requests = [], []
            assert bucket.target().names() == [FILE]
            assert not unused.requests


@pytest.mark.parametrize("endpoint", ["", "https://s3.example.com/path"])
@pytest.mark.parametrize("hosted", ["true", "false"])
def test_a_listing_goes_where_the_library_sends_its_requests(bucket: Bucket, endpoint: str, hosted: str) -> None:
    """No request is made."""
    target = bucket.target(AWS_ENDPOINT_URL=endpoint, AWS_VIRTUAL_HOSTED_STYLE_REQUEST=hosted, AWS_REGION="eu-west-1")
    expected, _, _ = obstore.sign(target._store, "GET", "file", timedelta(minutes=1)).partition("/c1/file?")
    assert target._lister is not None
    assert target._lister._sign("a=b").partition("?a=b&X-Amz-")[0].rstrip("/") == expected


# --- Object Lock, and servers that lack a feature ---------------------------------------------------------------------

NEEDS_CHECKSUM = error(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
REJECTS_CHECKSUM = error(400, "InvalidArgument", "Unsupported header")


def by_checksum(present: Response | None, absent: Response | None) -> Callable[[Request], Response | None]:
    def hook(request: Request) -> Response | None:
        if request.method != "PUT":
            return None
        return present if any("checksum" in name for name in request.headers) else absent

    return hook


@pytest.mark.parametrize(
    ("size_bytes", "abort"),
    [(10, Response(204)), (3000, Response(204)), (3000, error(403, "AccessDenied"))],
    ids=["one request", "parts", "parts that cannot be aborted"],
)
def test_uploads_have_a_checksum_header_only_if_the_bucket_needs_it(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, size_bytes: int, abort: Response
) -> None:
    bucket.abort = abort
    monkeypatch.setattr(s3, "PART_BYTES", 1000)
    target, content = bucket.target(), os.urandom(size_bytes)
    for present, absent in ((REJECTS_CHECKSUM, None), (None, NEEDS_CHECKSUM), (REJECTS_CHECKSUM, None)):
        bucket.hook, bucket.objects = by_checksum(present, absent), {}
        target.put("file", content)
        assert b"".join(part for _, part in sorted(bucket.objects.items())) == content
        before = len(bucket.requests)
        target.put(FILE, b"x")
        assert [each.path for each in bucket.requests[before:]].count(f"/backups/c1/{FILE}") == 1, "it is remembered"


def test_the_checksum_algorithm_is_named_if_the_bucket_demands_it(bucket: Bucket) -> None:
    header = "x-amz-sdk-checksum-algorithm"
    bucket.hook = lambda request: None if header in request.headers else NEEDS_CHECKSUM
    bucket.target().put(FILE, b"x")
    headers = bucket.requests[-1].headers
    assert "x-amz-checksum-sha256" in headers
    assert header in headers["authorization"], "S3 rejects an x-amz header that is not signed"


SSE_C = {"AWS_SERVER_SIDE_ENCRYPTION": "sse-c", "AWS_SSE_CUSTOMER_KEY_BASE64": base64.b64encode(bytes(32)).decode()}
CUSTOMER_KEY = "x-amz-server-side-encryption-customer-key"


@pytest.mark.parametrize("variables", [{}, {"AWS_CHECKSUM_ALGORITHM": "SHA256"}], ids=["demanded", "configured"])
def test_an_upload_with_checksums_is_completed_with_the_customer_key(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]
) -> None:
    monkeypatch.setattr(s3, "PART_BYTES", 1000)
    bucket.hook = by_checksum(None, NEEDS_CHECKSUM)
    bucket.target(**SSE_C, **variables).put(FILE, bytes(3000))
    headers = bucket.requests[-1].headers
    assert headers[CUSTOMER_KEY] == SSE_C["AWS_SSE_CUSTOMER_KEY_BASE64"]
    assert base64.b64decode(headers[f"{CUSTOMER_KEY}-md5"]) == hashlib.md5(bytes(32)).digest()
    assert f"{CUSTOMER_KEY}-md5" in headers["authorization"]


def test_a_bucket_that_rejects_both_forms_has_both_reasons_reported(bucket: Bucket) -> None:
    bucket.hook = by_checksum(REJECTS_CHECKSUM, NEEDS_CHECKSUM)
    with pytest.raises(TargetError, match=r"header is required.*Unsupported header"):
        bucket.target().put(FILE, b"x")


@pytest.mark.parametrize(
    "bulk",
    [None, error(501, "NotImplemented"), error(400, "MissingArgument"), error(403, "AccessDenied"), Response(405)],
    ids=lambda each: str(each and each.status),
)
def test_all_but_the_locked_objects_are_deleted(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, bulk: Response | None
) -> None:
    monkeypatch.setattr(s3, "MAX_BULK_DELETE", 2)
    names, target = [f"file{number}" for number in range(5)], bucket.target()
    bucket.objects, bucket.locked = {f"c1/{name}": b"" for name in names}, {"c1/file1"}
    bucket.hook = lambda request: bulk if "delete" in request.query else None
    with pytest.raises(TargetError, match=r"AccessDenied \(Object is locked\)"):
        target.delete(names)
    assert set(bucket.objects) == bucket.locked
    bucket.locked = set()
    target.delete(names)
    assert not bucket.objects
    assert any(each.method == "DELETE" for each in bucket.requests) == (bulk is not None)


def test_without_permission_to_delete_few_requests_are_made(bucket: Bucket) -> None:
    bucket.hook = lambda _request: error(403, "AccessDenied")
    with pytest.raises(TargetError, match="AccessDenied"):
        bucket.target().delete(f"file{number}" for number in range(5000))
    assert len(bucket.requests) == 1 + s3.MAX_REJECTED_DELETES


# --- certificates -----------------------------------------------------------------------------------------------------


def test_a_private_ca_is_trusted_only_when_named(private_bucket: Bucket, tmp_path: Path) -> None:
    with pytest.raises(TargetError, match=r"certificate of 127.0.0.1:\d+ is not trusted \(UnknownIssuer\).*CA_BUNDLE"):
        private_bucket.target().names()
    Authority(tmp_path, "other")
    bundle = tmp_path / "bundle.pem"
    text = f"\ufeff{(tmp_path / 'other.pem').read_text()}# Zürich\n{(tmp_path / 'ca.pem').read_text()}"
    bundle.write_text(text, newline="\r\n")
    assert private_bucket.target(AWS_CA_BUNDLE=f"{bundle}\n").names() == [FILE]


@pytest.mark.parametrize("is_ca", [True, False])
def test_a_self_signed_certificate_works_or_the_error_has_the_remedy(tmp_path: Path, is_ca: bool) -> None:
    key, name, now = certificates.generate_key(), certificates.subject("s3"), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    builder = builder.add_extension(x509.SubjectAlternativeName([certificates.alternative_name("127.0.0.1")]), False)
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), True)
    certificates.KeyPair(builder.sign(key, SHA256()), key).save(tmp_path / "cert", tmp_path / "key")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    with (
        running(tls) as bucket,
        pytest.raises(TargetError, match="certificate with CA:FALSE") if is_ca else nullcontext(),
    ):
        bucket.target(AWS_CA_BUNDLE=str(tmp_path / "cert")).names()


@pytest.mark.parametrize("content", [None, "", "key", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"])
def test_an_unusable_ca_bundle_is_named(bucket: Bucket, tmp_path: Path, content: str | None) -> None:
    if content is not None:
        (tmp_path / "bundle").write_text(content)
    with pytest.raises(BackupError, match="AWS_CA_BUNDLE"):
        bucket.target(AWS_CA_BUNDLE=str(tmp_path / "bundle"))


# --- settings ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", ["{}\n", "{}\r", " {} ", '"{}"', "'{}'\r\n", "\ufeff{}"])
def test_values_are_read_as_secrets_and_env_files_deliver_them(
    bucket: Bucket, form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clean = S3_KEYS | {
        "AWS_REGION": "eu-west-1",
        "AWS_ENDPOINT_URL": f"{bucket.url}/",
        "AWS_SESSION_TOKEN": "token",
        "AWS_SERVER_SIDE_ENCRYPTION": "aws:kms",
        "AWS_SSE_KMS_KEY_ID": "alias/backups",
    }
    assert read_settings({name: form.format(value) for name, value in clean.items()}) == read_settings(clean)
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in (clean | {"AWS_ENDPOINT_URL_S3": "", "AWS_VIRTUAL_HOSTED_STYLE_REQUEST": ""}).items():
        monkeypatch.setenv(name, form.format(value))
    target = s3.S3Target("s3://backups/c1/\r\n")
    target.put(FILE, b"x")
    [request] = bucket.requests
    assert request.path == f"/backups/c1/{FILE}"
    assert "Credential=test-key/" in request.headers["authorization"]
    assert "/eu-west-1/s3/" in request.headers["authorization"]
    assert request.headers["x-amz-security-token"] == "token"
    assert request.headers["x-amz-server-side-encryption"] == "aws:kms"
    assert request.headers["x-amz-server-side-encryption-aws-kms-key-id"] == "alias/backups"
    assert read_settings(os.environ) == read_settings(clean), "a restore drill inherits them"
    assert target.names() == [FILE]
    assert re.fullmatch(r"test-key/\d+/eu-west-1/s3/aws4_request", bucket.requests[-1].query["X-Amz-Credential"])


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("AWS_ENDPOINT_URL", "http://"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.256"),
        ("AWS_ENDPOINT_URL", "http://[::1"),
        ("AWS_ENDPOINT_URL_S3", "http://${HOST}:9000"),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9000 (MinIO)"),
        ("AWS_REGION", "EU (Frankfurt)"),
        ("AWS_ACCESS_KEY_ID", "test\nkey"),
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_SECRET_ACCESS_KEY", "\n"),
        ("AWS_SESSION_TOKEN", "\u201ctoken\u201d"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "true"),
    ],
)
def test_an_unusable_value_is_rejected_by_its_name(name: str, value: str) -> None:
    with pytest.raises(BackupError, match=f"^{name} "):
        read_settings(S3_KEYS | {name: value})


def test_a_value_that_the_library_rejects_is_one_line(bucket: Bucket) -> None:
    with pytest.raises(BackupError, match=r'variable is invalid: .*"perhaps" as boolean$'):
        bucket.target(AWS_VIRTUAL_HOSTED_STYLE_REQUEST="perhaps")


def test_a_kms_key_without_its_algorithm_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    read_settings(S3_KEYS | {"AWS_SSE_KMS_KEY_ID": "alias/backups"})
    assert "no effect without AWS_SERVER_SIDE_ENCRYPTION=aws:kms" in caplog.text


@pytest.mark.parametrize("prefix", ["clusters//1", "clusters/../1", "\udcff"])
def test_an_invalid_prefix_is_rejected(bucket: Bucket, prefix: str) -> None:
    with pytest.raises(BackupError, match="cannot be a target"):
        bucket.target(f"s3://backups/{prefix}")


# --- shared buckets ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("prefix", ["c1/", ""])
@pytest.mark.parametrize(
    "keys",
    [
        ["", f"{GENERATION}/", f"{GENERATION}_$folder$", f"{GENERATION}/notes/old"],
        ["other//x", "other/../x", "other/a\tb", "a b+%2F#?&é"],
        ["/x", "./x", "../x", "other/x"],
    ],
    ids=["directory markers", "odd keys", "odd directories"],
)
@pytest.mark.parametrize("is_checked", [True, False])
def test_objects_of_other_programs_are_ignored(bucket: Bucket, prefix: str, keys: list[str], is_checked: bool) -> None:
    if not is_checked:
        bucket.hook = forbids_presigned
    bucket.objects = dict.fromkeys([f"c10/{FILE}", "c1", *(prefix + key for key in (*keys, FILE) if prefix + key)], b"")
    assert bucket.target(f"s3://backups/{prefix}").names() == [FILE]


def test_a_control_character_does_not_spoil_a_listing(bucket: Bucket) -> None:
    bucket.objects["c1/a\x01b"] = b""
    assert bucket.target().names() == [FILE]


def test_a_key_that_the_library_cannot_list_is_named(bucket: Bucket) -> None:
    bucket.hook = forbids_presigned
    bucket.objects[f"c1/{GENERATION}//x"] = b""
    with pytest.raises(TargetError, match=f"the object key 'c1/{GENERATION}//x' cannot be listed"):
        bucket.target().names()


# --- roles ------------------------------------------------------------------------------------------------------------


def assert_signed_by_role(bucket: Bucket, target: s3.S3Target) -> None:
    assert target.names() == [FILE]
    assert bucket.requests[-1].query["X-Amz-Credential"].startswith("role-key/")
    assert bucket.requests[-1].query["X-Amz-Security-Token"] == "role-token"
    target.get(FILE)
    assert "Credential=role-key/" in bucket.requests[-1].headers["authorization"]
    assert bucket.requests[-1].headers["x-amz-security-token"] == "role-token"


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set"),
        ({"AWS_ROLE_ARN": "arn"}, "AWS_WEB_IDENTITY_TOKEN_FILE is not set"),
        ({"AWS_ROLE_ARN": "arn", "AWS_WEB_IDENTITY_TOKEN_FILE": "/"}, "AWS_WEB_IDENTITY_TOKEN_FILE cannot be read"),
        ({"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://127.0.0.1"}, "AUTHORIZATION_TOKEN_FILE is not set"),
    ],
)
def test_incomplete_credentials_do_not_fall_back_to_the_machine(variables: dict[str, str], expected: str) -> None:
    with pytest.raises(BackupError, match=expected):
        read_settings(variables)


def test_web_identity(private_bucket: Bucket, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("signed.jwt")
    variables = NO_KEYS | {
        "AWS_ROLE_ARN": "arn:aws:iam::1:role/backup",
        "AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token"),
        "AWS_CA_BUNDLE": str(tmp_path / "ca.pem"),
    }
    private_bucket.hook = lambda _request: error(400, "InvalidIdentityToken")
    with pytest.raises(TargetError, match="400 InvalidIdentityToken") as rejected:
        private_bucket.target(**variables).names()
    assert "signed.jwt" not in str(rejected.value)
    assert private_bucket.requests[0].query["WebIdentityToken"] == "signed.jwt"
    fields = "".join(f"<{name}>{value}</{name}>" for name, value in (ROLE | {"SessionToken": "role-token"}).items())
    result = f"<AssumeRoleWithWebIdentityResult><Credentials>{fields}</Credentials></AssumeRoleWithWebIdentityResult>"
    granted = Response(200, f"<Response>{result}</Response>".encode())
    private_bucket.hook = lambda request: granted if "RoleArn" in request.query else None
    assert_signed_by_role(private_bucket, private_bucket.target(**variables))


def test_pod_identity(bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "token").write_text("pod-token")
    granted = Response(200, json.dumps(ROLE | {"Token": "role-token"}).encode())
    bucket.hook = lambda request: granted if request.headers.get("authorization") == "pod-token" else None
    variables = NO_KEYS | {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{bucket.url}/v1/credentials",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(tmp_path / "token"),
    }
    assert_signed_by_role(bucket, bucket.target(**variables))
    monkeypatch.setattr(s3, "PART_BYTES", 1000)
    bucket.target(**variables, **SSE_C, AWS_CHECKSUM_ALGORITHM="SHA256").put(FILE, bytes(3000))
    assert not any(CUSTOMER_KEY in each.headers for each in bucket.requests if each.path == "/v1/credentials")


def test_instance_role(bucket: Bucket) -> None:
    metadata = {
        "/latest/api/token": Response(200, b"session"),
        "/latest/meta-data/iam/security-credentials/": Response(200, b"backup"),
        "/latest/meta-data/iam/security-credentials/backup": Response(
            200, json.dumps(ROLE | {"Token": "role-token"}).encode()
        ),
    }
    bucket.hook = lambda request: metadata.get(request.path)
    assert_signed_by_role(bucket, bucket.target(**NO_KEYS, AWS_EC2_METADATA_DISABLED="false"))


# --- bucket names -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["etcd_backups", "Backups", "b", "b" * 255, "tenant:b", "a b?c#d%2e\\é"])
def test_the_server_decides_which_bucket_names_exist(bucket: Bucket, name: str) -> None:
    target = bucket.target(f"s3://{name}/c1")
    target.put(FILE, b"x")
    assert bucket.requests[0].path == f"/{name}/c1/{FILE}"
    assert target.get(FILE) == b"x"
    bucket.hook = lambda _request: error(400, "InvalidBucketName")
    with pytest.raises(TargetError, match=r"400 InvalidBucketName\. Check the bucket's name"):
        target.names()


@pytest.mark.parametrize("location", ["s3://", "s3:///c1", "s3://./c1", "s3://..", "s3://a\nb/c1"])
def test_a_location_without_a_bucket_is_rejected(bucket: Bucket, location: str) -> None:
    with pytest.raises(BackupError, match="does not name a bucket"):
        bucket.target(location)


def test_a_bucket_in_the_host_name_must_fit_there(bucket: Bucket) -> None:
    """No request is made."""
    hosted = {"AWS_VIRTUAL_HOSTED_STYLE_REQUEST": "true"}
    bucket.target("s3://Backups", **hosted)
    bucket.target("s3://etcd_backups", AWS_ENDPOINT_URL="", **hosted)
    with pytest.raises(BackupError, match="cannot be part of a host name"):
        bucket.target("s3://Backups", AWS_ENDPOINT_URL="", **hosted)
