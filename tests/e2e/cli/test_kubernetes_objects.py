"""Decoding of Kubernetes objects: they are readable, Secrets are hidden, and no value crashes the decoder."""

from __future__ import annotations

import json

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from raftkv.display.kube.objects import last_manager, stored_object
from raftkv.display.kube.schema import message_type
from raftkv.display.kube.secrets import LAST_APPLIED, Mask
from raftkv.display.text import readable
from raftkv.pb import kubernetes_pb2 as pb
from tests.support.cli import Run

KEY = b"/registry/x/default/web"
SECRET_KEY = b"/registry/secrets/default/web"
FIELDS = {"f:metadata": {"f:labels": {".": {}, "f:app": {}}}, "f:spec": {'k:{"name":"web"}': {"f:image": {}}}}


def stored(kind: str, version: str, message: pb.Object | pb.Secret | pb.ConfigMap) -> bytes:
    envelope = pb.Envelope(type_meta=pb.TypeMeta(api_version=version, kind=kind), raw=message.SerializeToString())
    return b"k8s\0" + envelope.SerializeToString()


def metadata(**annotations: str) -> pb.Metadata:
    managers = [
        pb.Manager(manager=name, operation="Update", time=pb.Time(seconds=at), fields_v1=pb.Fields(raw=raw))
        for name, at, raw in (("kubectl", 20, json.dumps(FIELDS).encode()), ("controller", 10, b"not json"))
    ]
    return pb.Metadata(
        name="web", namespace="default", labels={"app": "web"}, annotations=annotations, managed_fields=managers
    )


def test_an_object_in_protobuf() -> None:
    value = stored("Deployment", "apps/v1", pb.Object(metadata=metadata()))
    found = yaml.safe_load(readable(KEY, value, Mask(False)))
    assert (found["apiVersion"], found["kind"]) == ("apps/v1", "Deployment")
    assert found["metadata"]["labels"] == {"app": "web"}
    assert found["metadata"]["managedFields"][0] == {
        "manager": "kubectl",
        "operation": "Update",
        "time": "1970-01-01T00:00:20Z",
        "fields": ["metadata.labels.app", 'spec[{"name":"web"}].image'],
    }
    assert last_manager(value) == "kubectl"


def with_fields(kind: str, version: str, fields: bytes) -> bytes:
    raw = pb.Object(metadata=pb.Metadata(name="web")).SerializeToString() + fields
    envelope = pb.Envelope(type_meta=pb.TypeMeta(api_version=version, kind=kind), raw=raw)
    return b"k8s\0" + envelope.SerializeToString()


def test_the_fields_of_known_kinds_have_the_names_that_kubectl_shows() -> None:
    pod_type = message_type("v1", "Pod")
    assert pod_type is not None
    pod = pod_type()
    container = pod.spec.containers.add(name="web", image="nginx")
    container.resources.requests["cpu"].string = "100m"
    container.livenessProbe.handler.httpGet.port.intVal = 80
    pod.spec.volumes.add(name="data").volumeSource.emptyDir.medium = "Memory"
    pod.spec.securityContext.runAsNonRoot = False
    pod.status.startTime.seconds = 1_700_000_000
    found = yaml.safe_load(readable(KEY, with_fields("Pod", "v1", pod.SerializeToString()), Mask(False)))
    assert found["spec"] == {
        "volumes": [{"name": "data", "emptyDir": {"medium": "Memory"}}],
        "containers": [
            {
                "name": "web",
                "image": "nginx",
                "resources": {"requests": {"cpu": "100m"}},
                "livenessProbe": {"httpGet": {"port": 80}},
            }
        ],
        "securityContext": {"runAsNonRoot": False},
    }
    assert found["status"] == {"startTime": "2023-11-14T22:13:20Z"}


@pytest.mark.parametrize(
    ("version", "kind"),
    [
        ("apps/v1", "Deployment"),
        ("rbac.authorization.k8s.io/v1", "ClusterRole"),
        ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
        ("apiregistration.k8s.io/v1", "APIService"),
        ("flowcontrol.apiserver.k8s.io/v1", "FlowSchema"),
        ("internal.apiserver.k8s.io/v1alpha1", "StorageVersion"),
    ],
)
def test_known_kinds(version: str, kind: str) -> None:
    assert message_type(version, kind) is not None


@pytest.mark.parametrize(("version", "kind"), [("apps/v9", "Deployment"), ("apps/v1", "Deployment")])
def test_fields_without_a_known_name_have_numbers(version: str, kind: str) -> None:
    """As from another Kubernetes release: a new API version, or fields that do not parse as the known ones."""
    found = yaml.safe_load(readable(KEY, with_fields(kind, version, b"\x12\x07\x08\x03\x12\x03web"), Mask(False)))
    assert found["field 2"] == {"field 1": 3, "field 2": "web"}


def test_a_custom_resource_is_shown_in_full() -> None:
    resource = {
        "apiVersion": "example.com/v1",
        "kind": "Shop",
        "metadata": {"name": "web", "managedFields": [{"manager": "helm", "time": "2026", "fieldsV1": FIELDS}]},
        "spec": {"text": "two\nlines", "deep": [1, {"a": None}]},
    }
    value = json.dumps(resource).encode()
    found = yaml.safe_load(readable(KEY, value, Mask(False)))
    assert found["spec"] == resource["spec"]
    assert found["metadata"]["managedFields"][0]["fields"][0] == "metadata.labels.app"
    assert last_manager(value) == "helm"


def test_secrets_are_hidden_unless_asked_for() -> None:
    password = b"correct horse"
    annotated = metadata(**{LAST_APPLIED: '{"data":{"p":"correct horse"}}'})
    secret = pb.Secret(metadata=annotated, type="Opaque", data={"p": password, "same": password, "q": b"\xff"})
    as_json = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"annotations": {LAST_APPLIED: "correct horse"}},
        "data": {"p": "correct horse"},
        "stringData": {"p": "correct horse"},
    }
    for value in (stored("Secret", "v1", secret), json.dumps(as_json).encode()):
        hidden = readable(SECRET_KEY, value, Mask(False))
        assert "correct horse" not in hidden
        assert "correct horse" in readable(SECRET_KEY, value, Mask(True))
    data = yaml.safe_load(readable(SECRET_KEY, stored("Secret", "v1", secret), Mask(False)))["data"]
    assert data["p"] == data["same"] != data["q"]
    # Also one that cannot be read.
    assert "horse" not in readable(SECRET_KEY, b"k8s\0\xffcorrect horse", Mask(False))
    assert "horse" not in readable(SECRET_KEY, b"correct horse", Mask(False))


def test_a_config_map() -> None:
    config = pb.ConfigMap(metadata=metadata(), data={"a.conf": "x = 1\ny = 2\n"}, binary_data={"b": b"\0"})
    text = readable(KEY, stored("ConfigMap", "v1", config), Mask(False))
    assert "  a.conf: |\n    x = 1\n    y = 2" in text
    assert yaml.safe_load(text)["binaryData"] == {"b": "1 bytes: 00"}


def test_encrypted_value_is_labelled() -> None:
    found = stored_object(KEY, b"k8s:enc:aescbc:v1:key1:\x00\x1b[2J", Mask(False))
    assert found is not None
    assert (found["provider"], found["key"]) == ("aescbc", "key1")
    assert "only its API server can read this" in found["encrypted"]
    assert stored_object(KEY, b"k8s:enc:", Mask(False)) is not None


def test_other_values_are_shown_as_they_are() -> None:
    assert readable(b"k", b"plain text", Mask(False)) == "plain text"
    assert readable(b"k", b'{"a":[1]}', Mask(False)) == '{\n  "a": [\n    1\n  ]\n}'
    assert readable(b"k", b"\x1b[2J\xff", Mask(False)) == r"\x1b[2J\xff"
    assert readable(b"k", b"[" * 100_000, Mask(False)) == "[" * 100_000


@pytest.mark.parametrize("inner", [b"[" * 30_000 + b"]" * 30_000, b"1," * 100_000 + b"1"])
def test_deeply_nested_json_does_not_become_far_longer(inner: bytes) -> None:
    value = b"[" * 500 + inner + b"]" * 500
    assert readable(b"k", value, Mask(False)) == value.decode()


@given(
    st.sampled_from([b"", b"k8s\0", b"k8s\0\x0a\x04\x12\x02Xx\x12", b"k8s:enc:", b'{"kind":1,"apiVersion":']),
    st.binary(),
)
def test_no_value_raises_or_controls_the_terminal(start: bytes, rest: bytes) -> None:
    text = readable(KEY, start + rest, Mask(False))
    assert all(each.isprintable() or each in "\n\t" or each > "\x9f" for each in text)
    text.encode()
    last_manager(start + rest).encode()


@pytest.mark.parametrize("half", [rb"\ud800", rb"\uDFFF", b"\xed\xa0\x80"])
def test_lone_surrogate_in_json_can_be_printed(half: bytes) -> None:
    """JSON can contain a lone surrogate, which no encoding can represent."""
    head = b'{"apiVersion": "v1", "kind": "Shop", '
    text = head + b'"metadata": {"managedFields": [{"manager": "' + half + b'"}]}, "' + half + b'": "\\ud83d\\ude00"}'
    found = stored_object(KEY, text, Mask(False))
    assert found is not None
    assert yaml.safe_load(readable(KEY, text, Mask(False)))["?"] == "\N{GRINNING FACE}"
    for each in (
        json.dumps(found, ensure_ascii=False),
        last_manager(text),
        readable(b"k", b'["' + half + b'"]', Mask(False)),
    ):
        assert "?" in each
        each.encode()


def test_get_decodes(run: Run) -> None:
    secret = pb.Secret(metadata=metadata(), data={"p": b"horse"})
    run("put", SECRET_KEY.decode(), stdin=stored("Secret", "v1", secret))
    shown = run("get", "--prefix", "/registry/", "--decode").stdout
    assert shown.startswith(SECRET_KEY + b"\napiVersion: v1\nkind: Secret\n")
    assert b"horse" not in shown
    assert b"  p: horse\n" in run("get", SECRET_KEY.decode(), "--show-secrets").stdout
    found = json.loads(run("get", SECRET_KEY.decode(), "--decode", "-o", "json").stdout)["kvs"][0]
    assert found["object"]["metadata"]["name"] == "web"
    assert not {"value", "value_base64"} & set(found)
    keys = run("get", SECRET_KEY.decode(), "--keys-only", "--decode", "-o", "json").stdout
    assert "object" not in json.loads(keys)["kvs"][0]
    assert run("get", SECRET_KEY.decode(), "--decode", "-w", "json").returncode == 128
    assert b", kubectl\n" in run("history", SECRET_KEY.decode()).stdout
