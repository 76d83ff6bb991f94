"""The S3 target, against a mock on loopback: outages, private CAs, untidy settings, shared buckets, roles."""

from __future__ import annotations

import base64
import hashlib
import json
import logging
import os
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import NamedTuple
from unittest.mock import Mock
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.sax.saxutils import escape

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from bench.harness.ports import free_port
from raftkv.system import certificates
from raftkv.tools.backup.catalog import read_catalog
from raftkv.tools.backup.errors import BackupError, TargetError, TargetForbidden, TargetFull
from raftkv.tools.backup.targets.s3_settings import Settings
from tests.support.backup_service import S3_KEYS
from tests.support.certificates import Authority, Pair
from tests.support.http_server import serving

s3 = pytest.importorskip("raftkv.tools.backup.targets.s3")
MODELS = pytest.importorskip("botocore.loaders").Loader()
"""Shared, because loading the description of S3 would take most of the time of each test."""

GENERATION = "20261221T160000Z-1f2e3d4c"
FILE = f"{GENERATION}/status.json"
ROLE = {"AccessKeyId": "role-key", "SecretAccessKey": "role-secret", "Expiration": "2100-01-01T00:00:00Z"}
LARGE = os.urandom(3000)
PARTS = bytes(range(256)) * (17 << 12)
"""It takes three parts."""
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}


class Request(NamedTuple):
    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes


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
        self.locked: set[str] = set()
        self.requests: list[Request] = []
        self.hook: Callable[[Request], Response | None] = lambda _request: None

    def target(self, location: str = "s3://backups/c1", **variables: str) -> s3.S3Target:
        # The metadata endpoint too: whatever goes wrong, the library must look for credentials nowhere else.
        endpoints = {"AWS_ENDPOINT_URL": self.url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": self.url}
        return s3.S3Target(location, S3_KEYS | endpoints | variables)

    def respond(self, request: Request) -> Response:
        self.requests.append(request)
        key = request.path.removeprefix("/backups/")
        if response := self.hook(request):
            return response
        if "list-type" in request.query:
            return self._list(request.query)
        if request.method == "DELETE":
            if key in self.locked:
                return error(403, "AccessDenied", "Object is locked")
            return error(404, "NoSuchKey") if self.objects.pop(key, None) is None else Response(204)
        if request.method == "POST":
            return Response(200, b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>")
        if request.method == "PUT":
            self.objects[key + request.query.get("partNumber", "")] = request.body
            return Response(200)
        if key not in self.objects:
            return error(404, "NoSuchKey")
        return ranged(request, self.objects[key])

    def _list(self, query: dict[str, str]) -> Response:
        prefix, entries = query.get("prefix", ""), set()
        for key in self.objects:
            if key.startswith(prefix):
                directory, slash, _ = key.removeprefix(prefix).partition("/")
                if slash and "delimiter" in query:
                    entries.add(f"<CommonPrefixes><Prefix>{quote(prefix + directory)}/</Prefix></CommonPrefixes>")
                else:
                    entries.add(f"<Contents><Key>{quote(key)}</Key></Contents>")
        return page("".join(sorted(entries)), "false")


def page(entries: str = "", is_truncated: str = "true", token: str = "") -> Response:
    body = f"<IsTruncated>{is_truncated}</IsTruncated><NextContinuationToken>{escape(token)}</NextContinuationToken>"
    return Response(
        200, f"<ListBucketResult><EncodingType>url</EncodingType>{body}{entries}</ListBucketResult>".encode()
    )


def ranged(request: Request, content: bytes, status: int = 206) -> Response:
    if "range" not in request.headers:
        return Response(200, content)
    first = int(request.headers["range"].removeprefix("bytes=").removesuffix("-"))
    return Response(status, content[first:], {"Content-Range": f"bytes {first}-{len(content) - 1}/{len(content)}"})


def cut_off(response: Response, size_bytes: int) -> Response:
    """The connection is lost after that much of the body."""
    headers = {**response.headers, "Content-Length": str(len(response.body))}
    return Response(response.status, response.body[:size_bytes], headers)


@contextmanager
def running(pair: Pair | None = None) -> Iterator[Bucket]:
    bucket, tls = Bucket(), None
    if pair is not None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pair.cert, pair.key)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url, headers = urlsplit(self.path), {name.lower(): value for name, value in self.headers.items()}
            body, query = self.rfile.read(int(headers.get("content-length", 0))), dict(parse_qsl(url.query, True))
            response = bucket.respond(Request(self.command, unquote(url.path), query, headers, body))
            with suppress(OSError):
                self.send_response(response.status)
                for name, value in {"Content-Length": str(len(response.body)), "ETag": "1", **response.headers}.items():
                    if value:
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.body)

        do_DELETE = do_PUT = do_POST = do_GET  # noqa: N815

    with serving(Handler, tls) as bucket.url:
        yield bucket


@pytest.fixture(autouse=True)
def _only_loopback(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A request for any other host goes to a closed port. The system has one CA, which loads quickly."""
    for name, value in (
        ("http", f"127.0.0.1:{free_port()}"),
        ("https", f"127.0.0.1:{free_port()}"),
        ("no", "127.0.0.1"),
    ):
        monkeypatch.setenv(f"{name}_proxy", value)
    monkeypatch.setenv("SSL_CERT_FILE", str(Authority(tmp_path, "system").ca))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    monkeypatch.setattr(s3, "FIRST_BACKOFF_S", 0.001)
    monkeypatch.setattr("botocore.session.create_loader", lambda _path: MODELS)


@pytest.fixture
def bucket() -> Iterator[Bucket]:
    with running() as made:
        yield made


@pytest.fixture
def private_bucket(tmp_path: Path) -> Iterator[Bucket]:
    """Its CA is tmp_path/ca.pem."""
    with running(Authority(tmp_path).server()) as made:
        yield made


def failing(times: int, when: Callable[[Request], bool], response: Response) -> Callable[[Request], Response | None]:
    left = [response] * times
    return lambda request: left.pop() if left and when(request) else None


# --- outages ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "serve",
    [ranged, lambda request, content: ranged(request, content, 200), lambda _request, content: Response(200, content)],
    ids=["206", "rclone", "Range is ignored"],
)
@pytest.mark.parametrize("fault", [error(503, "SlowDown"), Response(429, b"<html>"), error(200, "InternalError")])
def test_a_download_resumes_where_it_failed(
    bucket: Bucket, serve: Callable[[Request, bytes], Response], fault: Response, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "CHUNK_BYTES", 300)
    faults, cuts = failing(3, lambda request: "range" in request.headers, fault), [3000, 1100, 1000]
    bucket.hook = lambda request: faults(request) or cut_off(serve(request, LARGE), cuts.pop())
    assert bucket.target().get(FILE) == LARGE
    assert [each.headers.get("range") for each in bucket.requests[:5]] == [None, *["bytes=1000-"] * 4]


@pytest.mark.parametrize(
    "response",
    [
        error(200, "AccessDenied"),
        Response(206, b"short", {"Content-Range": "bytes 1000-1004/3000"}),
        Response(206, LARGE[2000:], {"Content-Range": "bytes 2000-2999/3000"}),
        Response(206, LARGE[1000:], {"Content-Range": "bytes 1000-2999/3000", "ETag": "2"}),
        Response(200, LARGE, {"Content-Length": ""}),
    ],
    ids=["an error page", "a short range", "a gap", "another object", "no length"],
)
def test_other_bytes_do_not_pass_for_the_rest(bucket: Bucket, response: Response) -> None:
    bucket.hook = lambda request: response if "range" in request.headers else cut_off(Response(200, LARGE), 1000)
    with pytest.raises(TargetError, match="something other than"):
        bucket.target().get(FILE)


def test_a_listing_is_retried(bucket: Bucket, caplog: pytest.LogCaptureFixture) -> None:
    bucket.hook = failing(4, lambda _request: True, error(500, "InternalError"))
    assert bucket.target().names() == [FILE]
    assert caplog.text.count("Retrying") == 1


def test_an_upload_retries_only_the_failed_request(bucket: Bucket) -> None:
    part = failing(4, lambda request: request.query.get("partNumber") == "2", error(503, "SlowDown"))
    end = failing(4, lambda request: b"<Part>" in request.body, error(200, "InternalError"))
    bucket.hook = lambda request: part(request) or end(request)
    bucket.target().put("part", PARTS)
    assert b"".join(bucket.objects[f"c1/part{number}"] for number in (1, 2, 3)) == PARTS
    assert len(bucket.requests) == 5 + 4 + 4


def test_a_small_upload_is_left_to_the_service_to_repeat(bucket: Bucket) -> None:
    bucket.hook = lambda _request: error(503, "SlowDown")
    with pytest.raises(TargetError, match="503 SlowDown"):
        bucket.target().put(FILE, b"x")
    assert [each.body for each in bucket.requests] == [b"x"] * (1 + s3.SHORT_RETRIES)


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
        (error(400, "InvalidBucketName"), "Check the bucket's name"),
        (Response(403, b"<html>\n<h1>A proxy</h1>"), r"403 \(Forbidden\)$"),
    ],
)
def test_a_rejection_is_one_line_and_is_not_retried(bucket: Bucket, response: Response, expected: str) -> None:
    bucket.hook, target = lambda _request: response, bucket.target()
    for call in (target.names, lambda: target.get(FILE), lambda: target.put(FILE, b"x")):
        with pytest.raises(TargetError, match=f"^cannot .* s3://backups/c1: the server responded .*{expected}"):
            call()
    assert len(bucket.requests) == 3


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
    bucket.hook = lambda _request: error(status, code)
    with pytest.raises(TargetError, match=code) as failed:
        bucket.target().put(FILE, b"log")
    assert failed.type is expected


@pytest.mark.parametrize("headers", [{}, {"x-amz-bucket-region": "eu-west-1"}])
def test_a_redirect_names_the_region(bucket: Bucket, headers: dict[str, str]) -> None:
    bucket.hook = lambda _request: error(301, "PermanentRedirect")._replace(headers=headers)
    with pytest.raises(TargetError, match=r"PermanentRedirect.*AWS_REGION"):
        bucket.target().names()
    assert len(bucket.requests) <= 3


def test_a_wrong_address_is_not_retried(bucket: Bucket, caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(TargetError, match="Connection refused"):
        bucket.target(AWS_ENDPOINT_URL=f"http://127.0.0.1:{free_port()}").names()
    with pytest.raises(TargetError, match=r"SSL.*the scheme"):
        bucket.target(AWS_ENDPOINT_URL=bucket.url.replace("http", "https")).names()
    assert "Retrying" not in caplog.text


# --- failures with status 200 -----------------------------------------------------------------------------------------

PAGES = [error(200, "AccessDenied"), Response(200, b"<!DOCTYPE html>\n<html><body>Log in<br></body></html>")]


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
def test_an_incomplete_listing_is_an_error(
    bucket: Bucket, prefix: str, response: Response, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "RETRY_S", 0)
    bucket.hook = lambda request: response if request.query.get("prefix") == prefix else None
    with pytest.raises(TargetError, match=r"^cannot list .*(something other than|500|same next token)"):
        read_catalog(bucket.target())


def test_a_listing_follows_its_tokens(bucket: Bucket) -> None:
    odd, names = "a+b/= &#é", [f"{GENERATION}/{each}" for each in "ab"]
    first, last = (f"<Contents><Key>c1/{each}</Key></Contents>" for each in names)
    pages = {"": page(first, token=odd), odd: page(token="last"), "last": page(last, "false", "last")}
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


@pytest.mark.parametrize("response", PAGES, ids=["XML", "HTML"])
@pytest.mark.parametrize("step", ["uploads", "partNumber", "uploadId"])
def test_an_upload_that_gets_an_error_page_fails(bucket: Bucket, response: Response, step: str) -> None:
    without_etag = response._replace(headers={"ETag": ""})
    bucket.hook = lambda request: without_etag if step == min(request.query) else None
    with pytest.raises(TargetError, match="something other than"):
        bucket.target().put(FILE, PARTS)
    # Not always the last request: the mock may notice only afterwards that another part was cut off.
    assert any(each.method == "DELETE" for each in bucket.requests) == (step != "uploads"), "it is aborted"


# --- addresses --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("variable", ["http_proxy", "all_proxy"])
def test_a_listing_takes_the_proxy_unless_its_network_is_exempt(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.delenv("http_proxy")
    monkeypatch.delenv("HTTP_PROXY", raising=False)
    with running() as proxy:
        for no_proxy, used, unused in (("", proxy, bucket), ("example.com, 127.0.0.0/8", bucket, proxy)):
            for name, value in ((variable, proxy.url), ("no_proxy", no_proxy)):
                monkeypatch.setenv(name, value)
            used.requests, unused.requests = [], []
            assert bucket.target().names() == [FILE]
            assert not unused.requests


def test_the_password_of_a_proxy_is_not_shown(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "")
    for port in (free_port(), "no-port"):
        monkeypatch.setenv("http_proxy", f"http://user:hidden@127.0.0.1:{port}")
        with pytest.raises(TargetError, match="connection") as failed:
            bucket.target().names()
        assert "hidden" not in str(failed.value)


@pytest.mark.parametrize(
    ("endpoint", "hosted", "expected"),
    [
        ("", "false", "https://s3.eu-west-1.amazonaws.com/backups/c1/file"),
        ("", "true", "https://backups.s3.eu-west-1.amazonaws.com/c1/file"),
        ("https://s3.example.com/path/", "false", "https://s3.example.com/path/backups/c1/file"),
        ("HTTPS://backups.example.com", "true", "https://backups.example.com/c1/file"),
    ],
)
def test_the_url_of_a_file(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch, endpoint: str, hosted: str, expected: str
) -> None:
    """No request is sent."""
    monkeypatch.setattr("botocore.httpsession.URLLib3Session.send", send := Mock(side_effect=OSError("not sent")))
    target = bucket.target(AWS_ENDPOINT_URL=endpoint, AWS_VIRTUAL_HOSTED_STYLE_REQUEST=hosted, AWS_REGION="eu-west-1")
    with pytest.raises(TargetError, match="not sent"):
        target.get("file")
    assert send.call_args.args[0].url == expected


@pytest.mark.parametrize("name", ["etcd_backups", "Backups", "b", "b" * 255, "tenant:b"])
def test_the_server_decides_which_buckets_and_regions_exist(bucket: Bucket, name: str) -> None:
    bucket.target(f"s3://{name}/c1", AWS_REGION="my_site:1").put(FILE, b"x")
    assert bucket.requests[0].path == f"/{name}/c1/{FILE}"
    assert "/my_site:1/s3/" in bucket.requests[0].headers["authorization"]


@pytest.mark.parametrize("rest", ["", "/c1", "./c1", "..", "a\nb/c1", "b/clusters//1", "b/clusters/../1", "b/\udcff"])
def test_an_invalid_location_is_rejected(bucket: Bucket, rest: str) -> None:
    with pytest.raises(BackupError, match="cannot be a target"):
        bucket.target(f"s3://{rest}")


# --- Object Lock and encryption ---------------------------------------------------------------------------------------

CUSTOMER_KEY = base64.b64encode(bytes(32)).decode()


@pytest.mark.parametrize("content", [b"", b"x", PARTS], ids=["empty", "small", "parts"])
def test_an_upload_has_only_the_checksum_that_every_server_knows(
    private_bucket: Bucket, tmp_path: Path, content: bytes
) -> None:
    private_bucket.target(AWS_CA_BUNDLE=str(tmp_path / "ca.pem")).put(FILE, content)
    assert not [name for each in private_bucket.requests for name in each.headers if "checksum" in name]
    puts = [each for each in private_bucket.requests if each.method == "PUT"]
    assert sum(len(each.body) for each in puts) == len(content)
    assert all(base64.b64decode(each.headers["content-md5"]) == hashlib.md5(each.body).digest() for each in puts)


def test_every_request_for_an_object_has_the_customer_key(bucket: Bucket) -> None:
    target = bucket.target(AWS_SERVER_SIDE_ENCRYPTION="sse-c", AWS_SSE_CUSTOMER_KEY_BASE64=CUSTOMER_KEY)
    target.put("parts", PARTS)
    target.put(FILE, b"x")
    target.get(FILE)
    assert [each.headers["x-amz-server-side-encryption-customer-key"] for each in bucket.requests] == [CUSTOMER_KEY] * 7


def test_all_but_the_locked_objects_are_deleted(bucket: Bucket) -> None:
    names, target = [f"file{number}" for number in range(25)], bucket.target()
    bucket.objects, bucket.locked = {f"c1/{name}": b"" for name in names}, {"c1/file1"}
    with pytest.raises(TargetError, match=r"AccessDenied \(Object is locked\)"):
        target.delete(names)
    assert set(bucket.objects) == bucket.locked
    bucket.locked = set()
    target.delete(names)
    assert not bucket.objects


def test_without_permission_to_delete_few_requests_are_made(bucket: Bucket) -> None:
    bucket.hook = lambda _request: error(403, "AccessDenied")
    with pytest.raises(TargetError, match="AccessDenied"):
        bucket.target().delete(f"file{number}" for number in range(5000))
    assert len(bucket.requests) == s3.CONCURRENT_DELETES


# --- certificates -----------------------------------------------------------------------------------------------------


def test_a_private_ca_is_trusted_only_when_named(private_bucket: Bucket, tmp_path: Path) -> None:
    with pytest.raises(TargetError, match=r"certificate of 127.0.0.1:\d+ is not trusted \(.*\).*CA_BUNDLE"):
        private_bucket.target().names()
    Authority(tmp_path, "other")
    bundle = tmp_path / "bundle.pem"
    text = f"\ufeff{(tmp_path / 'other.pem').read_text()}# Zürich\n{(tmp_path / 'ca.pem').read_text()}"
    bundle.write_text(text, newline="\r\n")
    assert private_bucket.target(AWS_CA_BUNDLE=f"{bundle}\n").names() == [FILE]


def test_the_bundle_adds_to_the_cas_of_the_system(
    private_bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    assert private_bucket.target(AWS_CA_BUNDLE=str(Authority(tmp_path, "other").ca)).names() == [FILE]


def test_an_intermediate_ca_is_trusted_for_the_right_name(tmp_path: Path) -> None:
    issuer = Authority(tmp_path).subordinate("issuer")
    with running(issuer.server()) as bucket:
        assert bucket.target(AWS_CA_BUNDLE=str(issuer.ca)).names() == [FILE]
    with running(issuer.server(names=["s3.example.com"])) as bucket, pytest.raises(TargetError, match="mismatch"):
        bucket.target(AWS_CA_BUNDLE=str(issuer.ca)).names()


@pytest.mark.parametrize("is_ca", [True, False])
def test_a_self_signed_certificate_is_trusted_when_named(tmp_path: Path, is_ca: bool) -> None:
    key, name, now = certificates.generate_key(), certificates.subject("s3"), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    builder = builder.add_extension(x509.SubjectAlternativeName([certificates.alternative_name("127.0.0.1")]), False)
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), True)
    certificates.KeyPair(builder.sign(key, SHA256()), key).save(tmp_path / "cert", tmp_path / "key")
    with running(Pair(tmp_path / "cert", tmp_path / "key", 1)) as bucket:
        assert bucket.target(AWS_CA_BUNDLE=str(tmp_path / "cert")).names() == [FILE]


@pytest.mark.parametrize("content", [None, "", "key", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"])
def test_an_unusable_ca_bundle_is_named(bucket: Bucket, tmp_path: Path, content: str | None) -> None:
    if content is not None:
        (tmp_path / "bundle").write_text(content)
    with pytest.raises(BackupError, match="AWS_CA_BUNDLE"):
        bucket.target(AWS_CA_BUNDLE=str(tmp_path / "bundle"))


# --- settings ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", ["{}\n", "{}\r", " {} ", '"{}"', "'{}'\r\n", "\ufeff{}", "\u201c{}\u201d"])
def test_values_are_read_as_secrets_and_env_files_deliver_them(
    bucket: Bucket, form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clean = S3_KEYS | {
        "AWS_REGION": "eu-west-1",
        "AWS_ENDPOINT_URL": f"{bucket.url}/",
        "AWS_SESSION_TOKEN": "token",
        "AWS_SERVER_SIDE_ENCRYPTION": "aws:kms",
        "AWS_SSE_KMS_KEY_ID": "alias/backups",
        "AWS_SSE_BUCKET_KEY_ENABLED": "true",
    }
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
    assert request.headers["x-amz-server-side-encryption-bucket-key-enabled"] == "true"


def test_the_other_settings_of_boto3_are_ignored(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / ".aws").mkdir()
    for name in ("config", "credentials"):
        (tmp_path / ".aws" / name).write_text("not a configuration")
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("AWS_PROFILE", "AWS_DEFAULTS_MODE", "AWS_MAX_ATTEMPTS", "AWS_RETRY_MODE", "REQUESTS_CA_BUNDLE"):
        monkeypatch.setenv(name, "unknown")
    assert bucket.target().names() == [FILE]


def test_a_debug_log_has_no_secret(bucket: Bucket, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    bucket.target(AWS_SESSION_TOKEN="hidden").put(FILE, b"x")
    assert "hidden" not in caplog.text


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("AWS_ENDPOINT_URL", "http://"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("AWS_ENDPOINT_URL", "http://[::1"),
        ("AWS_ENDPOINT_URL_S3", "http://${HOST}:9000"),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9000 (MinIO)"),
        ("AWS_REGION", "EU (Frankfurt)"),
        ("AWS_ACCESS_KEY_ID", "test\nkey"),
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_SECRET_ACCESS_KEY", "\n"),
        ("AWS_SESSION_TOKEN", "to\u2013ken"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "true"),
        ("AWS_SSE_CUSTOMER_KEY_BASE64", ""),
        ("AWS_SSE_CUSTOMER_KEY_BASE64", "not base64"),
        ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "perhaps"),
    ],
)
def test_an_unusable_value_is_rejected_by_its_name(name: str, value: str) -> None:
    with pytest.raises(BackupError, match=f"^{name} "):
        Settings(S3_KEYS | {"AWS_SERVER_SIDE_ENCRYPTION": "sse-c", name: value})


@pytest.mark.parametrize("name", ["AWS_SSE_KMS_KEY_ID", "AWS_SSE_CUSTOMER_KEY_BASE64"])
@pytest.mark.parametrize("algorithm", ["", "AES256"])
def test_a_key_without_its_algorithm_is_rejected(name: str, algorithm: str) -> None:
    given = S3_KEYS | {name: "A" * 43 + "=", "AWS_SERVER_SIDE_ENCRYPTION": algorithm}
    with pytest.raises(BackupError, match=f"^{name} is set, but") as caught:
        Settings(given)
    variable, _, needed = caught.value.hint.split()[1].rstrip(",").partition("=")
    settings = Settings(given | {variable: needed})
    assert settings.encryption or settings.customer_key


# --- shared buckets ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("prefix", ["c1/", ""])
@pytest.mark.parametrize(
    "keys",
    [
        ["", f"{GENERATION}/", f"{GENERATION}_$folder$", f"{GENERATION}/notes/old"],
        ["other//x", "other/../x", "a\x01b", f"{GENERATION}//x", "a b+%2F#?&é"],
        ["/x", "./x", "../x", "other/x"],
    ],
    ids=["directory markers", "odd keys", "odd directories"],
)
def test_objects_of_other_programs_are_ignored(bucket: Bucket, prefix: str, keys: list[str]) -> None:
    bucket.objects = dict.fromkeys([f"c10/{FILE}", "c1", *(prefix + key for key in (*keys, FILE) if prefix + key)], b"")
    assert bucket.target(f"s3://backups/{prefix}").names() == [FILE]


# --- roles ------------------------------------------------------------------------------------------------------------


def assert_signed_by_role(bucket: Bucket, variables: dict[str, str], role_requests: int) -> None:
    bucket.requests = []
    target = bucket.target(**NO_KEYS, **variables)
    assert target.names() == [FILE]
    target.put("parts", PARTS)
    target.delete(["parts1", "parts2"])
    target.get(FILE)
    assert sum(not each.path.startswith("/backups") for each in bucket.requests) == role_requests, "fetched once"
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
        Settings(variables)


def test_web_identity(private_bucket: Bucket, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("signed.jwt")
    variables = {
        "AWS_ROLE_ARN": "arn:aws:iam::1:role/backup",
        "AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token"),
        "AWS_CA_BUNDLE": str(tmp_path / "ca.pem"),
    }
    private_bucket.hook = lambda _request: Response(400, b"<R><Error><Code>InvalidIdentityToken</Code></Error></R>")
    with pytest.raises(BackupError, match="only sent over HTTPS"):
        private_bucket.target(**NO_KEYS, **variables, AWS_ENDPOINT_URL_STS=private_bucket.url.replace("https", "http"))
    with pytest.raises(TargetError, match="STS responded with 400 InvalidIdentityToken") as rejected:
        private_bucket.target(**NO_KEYS, **variables).names()
    assert "signed.jwt" not in str(rejected.value)
    assert b"WebIdentityToken=signed.jwt" in private_bucket.requests[0].body
    fields = "".join(f"<{name}>{value}</{name}>" for name, value in (ROLE | {"SessionToken": "role-token"}).items())
    result = f"<AssumeRoleWithWebIdentityResult><Credentials>{fields}</Credentials></AssumeRoleWithWebIdentityResult>"
    granted = Response(200, f"<Response>{result}</Response>".encode())
    private_bucket.hook = lambda request: granted if request.path == "/" else None
    assert_signed_by_role(private_bucket, variables, 1)


def test_pod_identity(bucket: Bucket, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("pod-token")
    granted = Response(200, json.dumps(ROLE | {"Token": "role-token"}).encode())
    bucket.hook = lambda request: granted if request.headers.get("authorization") == "pod-token" else None
    variables = {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{bucket.url}/v1/credentials",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(tmp_path / "token"),
    }
    assert_signed_by_role(bucket, variables, 1)
    expiring = ROLE | {"Token": "old", "Expiration": (datetime.now(UTC) + timedelta(minutes=2)).isoformat()}
    renewed, granted = granted, Response(200, json.dumps(expiring).encode())
    target, granted = bucket.target(**NO_KEYS, **variables), renewed
    target.get(FILE)
    assert bucket.requests[-1].headers["x-amz-security-token"] == "role-token"


def test_instance_role(bucket: Bucket) -> None:
    metadata = {
        "/latest/api/token": Response(200, b"session"),
        "/latest/meta-data/iam/security-credentials/": Response(200, b"backup"),
        "/latest/meta-data/iam/security-credentials/backup": Response(
            200, json.dumps(ROLE | {"Token": "role-token"}).encode()
        ),
    }
    with pytest.raises(TargetError, match="the role has no credentials"):
        bucket.target(**NO_KEYS, AWS_EC2_METADATA_DISABLED="false").names()
    bucket.hook = lambda request: metadata.get(request.path)
    assert_signed_by_role(bucket, {"AWS_EC2_METADATA_DISABLED": "false"}, 3)
