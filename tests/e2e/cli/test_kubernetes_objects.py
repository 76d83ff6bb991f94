"""Decoding of Kubernetes objects: they are readable, Secrets are hidden, and no value crashes the decoder."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from raftkv.display.kube.objects import last_manager, stored_object
from raftkv.display.kube.schema import message_type, parsed_envelope
from raftkv.display.kube.secrets import LAST_APPLIED, Mask
from raftkv.display.text import readable
from tests.support.cli import Run

KEY = b"/registry/x/default/web"
SECRET_KEY = b"/registry/secrets/default/web"
FIELDS = {"f:metadata": {"f:labels": {".": {}, "f:app": {}}}, "f:spec": {'k:{"name":"web"}': {"f:image": {}}}}


def new(kind: str, version: str = "v1", **fields: Any) -> Any:
    known = message_type(version, kind)
    assert known is not None
    return known(**fields)


def enveloped(kind: str, version: str, raw: bytes) -> bytes:
    envelope = type(parsed_envelope(b""))(typeMeta={"apiVersion": version, "kind": kind}, raw=raw)
    return b"k8s\0" + envelope.SerializeToString()


def stored(kind: str, version: str = "v1", **fields: Any) -> bytes:
    return enveloped(kind, version, new(kind, version, **fields).SerializeToString())


def metadata(**annotations: str) -> dict[str, Any]:
    managers = [
        {"manager": name, "operation": "Update", "time": {"seconds": at}, "fieldsV1": {"Raw": raw}}
        for name, at, raw in (("kubectl", 20, json.dumps(FIELDS).encode()), ("controller", 10, b"not json"))
    ]
    names = {"name": "web", "namespace": "default", "labels": {"app": "web"}}
    return names | {"annotations": annotations, "managedFields": managers}


def shown(value: bytes) -> Any:
    return yaml.safe_load(readable(KEY, value, Mask(False)))


def test_an_object_in_protobuf() -> None:
    value = stored("Deployment", "apps/v1", metadata=metadata())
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
    return enveloped(kind, version, new("Pod", metadata={"name": "web"}).SerializeToString() + fields)


def test_the_fields_of_known_kinds_have_the_names_that_kubectl_shows() -> None:
    pod = new("Pod")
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
    secret = stored("Secret", metadata=annotated, type="Opaque", data={"p": password, "same": password, "q": b"\xff"})
    as_json = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"annotations": {LAST_APPLIED: "correct horse"}},
        "data": {"p": "correct horse"},
        "stringData": {"p": "correct horse"},
    }
    for value in (secret, json.dumps(as_json).encode()):
        hidden = readable(SECRET_KEY, value, Mask(False))
        assert "correct horse" not in hidden
        assert "correct horse" in readable(SECRET_KEY, value, Mask(True))
    data = yaml.safe_load(readable(SECRET_KEY, secret, Mask(False)))["data"]
    assert data["p"] == data["same"] != data["q"]
    # Also one that cannot be read.
    assert "horse" not in readable(SECRET_KEY, b"k8s\0\xffcorrect horse", Mask(False))


JSON_SECRET = b'{"kind":"Secret","apiVersion":"v1","data":{"p":"horse"},"type":"Opaque"}'
SECRETS = {
    "protobuf": stored("Secret", metadata={"name": "web"}, data={"p": b"horse"}, type="Opaque"),
    "JSON": JSON_SECRET,
    "sorted JSON": json.dumps(json.loads(JSON_SECRET), sort_keys=True).encode(),
    "CBOR": b"\xd9\xd9\xf7\xa3Ddata\xa1ApEhorseDkindFSecretJapiVersionBv1",
}


def assert_masked(key: bytes, value: bytes) -> None:
    hiding, showing = Mask(False), Mask(True)
    assert "hors" not in readable(key, value, hiding)
    assert "hors" in readable(key, value, showing)
    assert hiding.has_met_secrets
    assert showing.has_met_secrets


@pytest.mark.parametrize("key", [SECRET_KEY, b"/secrets/default/web", b"/kubernetes.io/secrets/default/web"])
@pytest.mark.parametrize("encoding", SECRETS)
def test_a_secret_stays_masked_if_it_is_cut_or_corrupt(key: bytes, encoding: str) -> None:
    value = SECRETS[encoding]
    for damaged in (value, value + b"\xff", b"?" + value[1:], value[:-1]):
        assert_masked(key, damaged)
    if encoding != "CBOR":  # which has its kind at the end
        assert_masked(key, value[: value.index(b"horse") + 4])


@pytest.mark.parametrize(
    "value",
    [
        JSON_SECRET[:-1] + b',"kind":"ConfigMap"}',
        b'{"kind":"ConfigMap",' + JSON_SECRET[1:],
        JSON_SECRET[:-1] + b',"data":{}}',
        JSON_SECRET[:-1] + b',"spec":"\\ud800"}',
        JSON_SECRET[:-1] + b',"spec":' + b"[" * 900 + b"]" * 900 + b"}",
        JSON_SECRET.replace(b"data", b"dbta"),
        enveloped("Secret", "v1", b"\x32\x05horse"),
        enveloped("Secret", "v1", JSON_SECRET) + b"\x22\x10application/json",
    ],
    ids=range(8),
)
def test_an_odd_secret_is_masked_under_any_key(value: bytes) -> None:
    assert_masked(b"copy", value)


@pytest.mark.parametrize("key", [SECRET_KEY, b"/kubernetes.io/secrets/default/web"])
def test_a_secret_in_yaml_is_masked(key: bytes) -> None:
    assert_masked(key, b"apiVersion: v1\ndata:\n  password: horse\nkind: Secret\n")


@pytest.mark.parametrize("value", [b"horse", b'{"data":{"password":"horse"}}'])
def test_whatever_is_among_the_secrets_of_the_registry_is_masked(value: bytes) -> None:
    assert_masked(SECRET_KEY, value)


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        (b"app/secrets/db", b"horse", "horse"),
        (b"app/secrets/db", b'{"kind":"horse"}', '{\n  "kind": "horse"\n}'),
        (b"app/secrets/db", b'{"apiVersion":"v1","colour":"horse"}', '"colour": "horse"'),
        (b"app/secrets/db", b'{"data":"horse', '{"data":"horse'),
        (b"/registry/configmaps/secrets/web", stored("ConfigMap", data={"p": "horse"}), "p: horse"),
        (b"app/config", b'{"ref":{"apiVersion":"v1","kind":"Secret","name":"horse"}}', '"name": "horse"'),
        (SECRET_KEY, stored("Secret", type="Opaque"), "type: Opaque"),
        (SECRET_KEY, b"k8s:enc:aescbc:v1:key1:\x00", "provider: aescbc"),
    ],
)
def test_a_value_without_secrets_is_not_masked(key: bytes, value: bytes, expected: str) -> None:
    mask = Mask(False)
    assert expected in readable(key, value, mask)
    assert not mask.has_met_secrets


def test_a_secret_with_a_corrupt_kind_is_masked() -> None:
    in_json = b'{"apiVersion":"v1","kind":"Secrft","data":{"password":"hunter2"}}'
    for value in (in_json, stored("Secret", data={"password": b"hunter2"}).replace(b"Secret", b"Secrft")):
        assert "hunter2" not in readable(SECRET_KEY, value, Mask(False))
        assert "hunter2" in readable(SECRET_KEY, value, Mask(True))


def test_a_config_map() -> None:
    config = stored("ConfigMap", data={"a.conf": "x = 1\ny = 2\n"}, binaryData={"b": b"\xff"}, immutable=True)
    assert "  a.conf: |\n    x = 1\n    y = 2" in readable(KEY, config, Mask(False))
    assert (shown(config)["binaryData"], shown(config)["immutable"]) == ({"b": "1 bytes: ff"}, True)


@pytest.mark.parametrize("kind", ["ConfigMap", "Secret", "Pod", "Unknown"])
def test_all_metadata_is_shown(kind: str) -> None:
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "1-2", "controller": True}
    fields = {"ownerReferences": [owner], "deletionGracePeriodSeconds": 0}
    pod = new("Pod", metadata=fields | {"generation": 0, "selfLink": "", "creationTimestamp": {}})
    pod.metadata.MergeFromString(b"\xf8\x01\x07")
    assert shown(enveloped(kind, "v1", pod.SerializeToString()))["metadata"] == fields | {"field 31": 7}


@pytest.mark.parametrize(
    ("time", "text"),
    [
        ({"seconds": 0, "nanos": 0}, "1970-01-01T00:00:00Z"),
        ({"seconds": 1, "nanos": 120_000}, "1970-01-01T00:00:01.000120Z"),
        ({"seconds": 1, "nanos": 123_456_789}, "1970-01-01T00:00:01.123456789Z"),
        ({"seconds": 1, "nanos": -1}, "1 s and -1 ns"),
        ({"seconds": 2**62}, f"{2**62} s and 0 ns"),
    ],
)
def test_times_are_not_rounded(time: dict[str, int], text: str) -> None:
    assert shown(stored("Lease", "coordination.k8s.io/v1", spec={"renewTime": time}))["spec"] == {"renewTime": text}


def test_an_empty_selector_is_shown() -> None:
    """It selects everything, unlike one that is absent."""
    spec = {"ingress": [{"from": [{"namespaceSelector": {}}]}]}
    assert shown(stored("NetworkPolicy", "networking.k8s.io/v1", spec=spec))["spec"] == spec


@pytest.mark.parametrize(
    ("raw", "text"), [(b"1.10", "1.10"), (b'""', "''"), (b"[]", "[]"), (b'{"a":1,"a":2}', """'{"a":1,"a":2}'""")]
)
def test_json_and_doubles_inside_protobuf(raw: bytes, text: str) -> None:
    schema = {"openAPIV3Schema": {"default": {"raw": raw}, "maximum": 0.1 + 0.2}}
    value = stored("CustomResourceDefinition", "apiextensions.k8s.io/v1", spec={"versions": [{"schema": schema}]})
    assert f"default: {text}\n        maximum: 0.30000000000000004" in readable(KEY, value, Mask(False))


NUMBERS = ["1.10", "1e400", "1E-2", "-0", "-0.0", "1767628231.123456789", "9" * 5000]


@pytest.mark.parametrize("digits", NUMBERS, ids=lambda digits: digits[:20])
def test_numbers_keep_their_digits_and_strings_stay_strings(digits: str) -> None:
    value = f'{{"apiVersion":"a/v1","kind":"Shop","number":{digits},"text":"{digits}"}}'.encode()
    assert readable(KEY, value, Mask(False)).endswith(f"\nnumber: {digits}\ntext: '{digits}'")
    assert readable(KEY, f"[{digits}]".encode(), Mask(False)) == f"[\n  {digits}\n]"


@pytest.mark.parametrize("head", ["", '"apiVersion":"a/v1","kind":"Shop",'])
@pytest.mark.parametrize("members", ['"a":1,"a":2', r'"\ud800":"\uDFFF\u00e9é\/"', '"a":NaN'])
def test_what_a_dictionary_would_change_is_only_indented(head: str, members: str) -> None:
    value = f"{{{head}{members}}}"
    text = readable(KEY, value.encode(), Mask(False))
    assert text.startswith('{\n  "')
    assert re.sub(r"\s", "", text) == value


_TEXT = st.text('a \\"[]{},:\né')


@given(
    st.lists(
        st.recursive(
            st.none() | st.integers() | _TEXT,
            lambda inner: st.lists(inner) | st.dictionaries(_TEXT, inner),
            max_leaves=9,
        )
    ),
    st.sampled_from([None, "\t", "\r"]),
)
def test_json_is_indented_as_usual(value: Any, indent: str | None) -> None:
    text = json.dumps(value, indent=indent).replace("[]", "[ ]")
    assert readable(b"k", text.encode(), Mask(False)) == json.dumps(json.loads(text), indent=2)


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


@pytest.mark.parametrize(
    "fields",
    [
        {"metadata": {"managedFields": [{"fieldsV1": {"f:" + "x" * 9000: {f"f:{n}": {} for n in range(900)}}}]}},
        {"spec": json.loads("[" * 100 + json.dumps("x\n" * 100_000) + "]" * 100)},
    ],
    ids=["paths", "lines"],
)
def test_an_object_does_not_become_far_longer(fields: dict[str, Any]) -> None:
    value = json.dumps({"apiVersion": "a/v1", "kind": "Shop"} | fields).encode()
    assert len(readable(KEY, value, Mask(False))) < 2 * len(value)


def test_strings_that_are_not_utf8() -> None:
    pod = stored("Pod", metadata={"labels": {"a": "AAA", "BBB": ""}}, spec={"overhead": {"cpu": {"string": "AAA"}}})
    assert shown(pod.replace(b"AAA", b"A\xffA"))["spec"] == {"overhead": {"cpu": "3 bytes: 41ff41"}}
    assert r"B\xffB" in readable(KEY, pod.replace(b"BBB", b"B\xffB"), Mask(False))


@given(
    st.sampled_from([b"", b"k8s\0", b"k8s\0\x0a\x04\x12\x02Xx\x12", b"k8s:enc:", b'{"kind":1,"apiVersion":']),
    st.binary(),
)
def test_no_value_raises_or_controls_the_terminal(start: bytes, rest: bytes) -> None:
    text = readable(KEY, start + rest, Mask(False))
    assert all(each.isprintable() or each in "\n\t" or each > "\x9f" for each in text)
    text.encode()
    last_manager(start + rest).encode()


def test_names_that_are_not_utf_8_are_not_shown() -> None:
    raw = new("Pod", metadata={"managedFields": [{"manager": "helm"}]}).SerializeToString()
    value = enveloped("Pod", "v1", raw)
    assert last_manager(value.replace(b"helm", b"hel\xff")) == ""
    for damaged in (value.replace(b"Pod", b"Po\xff"), value.replace(b"v1", b"v\xff"), value + b"\x22\x01\xff"):
        assert stored_object(KEY, damaged, Mask(False)) is None


@pytest.mark.parametrize(("half", "text"), [(rb"\ud800", r"\ud800"), (b"\xed\xa0\x80", r"\xed\xa0\x80")])
def test_lone_surrogate_in_json_can_be_printed(half: bytes, text: str) -> None:
    """JSON can contain a lone surrogate, which no encoding can represent."""
    value = b'{"apiVersion": "v1", "kind": "Shop", "metadata": {"managedFields": [{"manager": "%s"}]}}'
    assert f'"manager": "{text}"' in readable(KEY, value % half, Mask(False))
    assert last_manager(value % half) == r"\ud800"
    assert shown(value % rb"\ud83d\ude00")["metadata"]["managedFields"] == [{"manager": "\N{GRINNING FACE}"}]


def test_get_keeps_the_digits_in_json(run: Run) -> None:
    value = '{"apiVersion":"a/v1","kind":"Shop","spec":[1.10,1e400,-0,"1.10"]}'
    run("put", "shop", value)
    assert f'"object":{value}' in run("get", "shop", "--decode", "-o", "json").stdout.decode()


def test_get_decodes(run: Run) -> None:
    secret = stored("Secret", metadata=metadata(), data={"p": b"horse"})
    run("put", SECRET_KEY.decode(), stdin=secret)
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
