"""The S3 target, against a mock on loopback: outages, private CAs, untidy settings, shared buckets, roles."""

from __future__ import annotations

import json
import os
import re
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

import pytest

from raftkv.system.launcher.ports import free_port
from raftkv.tools.backup.errors import BackupError, TargetError, TargetFull
from raftkv.tools.backup.targets import s3
from raftkv.tools.backup.targets.s3_settings import read_settings
from tests.support.backup_service import S3_KEYS
from tests.support.certificates import Authority
from tests.support.http_server import serving

pytest.importorskip("obstore")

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
    assert len(bucket.requests) == 3


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (403, "QuotaExceeded", TargetFull),  # Ceph
        (400, "XMinioAdminBucketQuotaExceeded", TargetFull),
        (403, "AccessDenied", TargetError),
    ],
)
def test_a_full_bucket_is_recognised(bucket: Bucket, status: int, code: str, expected: type[TargetError]) -> None:
    """The service then deletes expired files. Otherwise the bucket would stay full."""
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
    before = dict(os.environ)
    s3.S3Target("s3://backups/c1/\r\n").put(FILE, b"x")
    [request] = bucket.requests
    assert request.path == f"/backups/c1/{FILE}"
    assert "Credential=test-key/" in request.headers["authorization"]
    assert "/eu-west-1/s3/" in request.headers["authorization"]
    assert request.headers["x-amz-security-token"] == "token"
    assert request.headers["x-amz-server-side-encryption"] == "aws:kms"
    assert request.headers["x-amz-server-side-encryption-aws-kms-key-id"] == "alias/backups"
    assert dict(os.environ) == before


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
def test_objects_of_other_programs_are_ignored(bucket: Bucket, prefix: str, keys: list[str]) -> None:
    bucket.objects = dict.fromkeys([f"c10/{FILE}", "c1", *(prefix + key for key in (*keys, FILE) if prefix + key)], b"")
    assert bucket.target(f"s3://backups/{prefix}").names() == [FILE]


def test_a_key_that_cannot_be_listed_is_named(bucket: Bucket) -> None:
    bucket.objects[f"c1/{GENERATION}//x"] = b""
    with pytest.raises(TargetError, match=f"the object key 'c1/{GENERATION}//x' cannot be listed"):
        bucket.target().names()


# --- roles ------------------------------------------------------------------------------------------------------------


def assert_signed_by_role(bucket: Bucket, target: s3.S3Target) -> None:
    assert target.names() == [FILE]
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


def test_pod_identity(bucket: Bucket, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("pod-token")
    granted = Response(200, json.dumps(ROLE | {"Token": "role-token"}).encode())
    bucket.hook = lambda request: granted if request.headers.get("authorization") == "pod-token" else None
    variables = NO_KEYS | {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{bucket.url}/v1/credentials",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(tmp_path / "token"),
    }
    assert_signed_by_role(bucket, bucket.target(**variables))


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
