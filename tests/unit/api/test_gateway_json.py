"""JSON to messages and back (H-24 to H-26, H-31)."""

from __future__ import annotations

import json
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from raftkv.api.gateway import forms as gateway_json
from raftkv.api.gateway.forms import BASE64
from raftkv.api.gateway.paths import BINDINGS
from raftkv.api.gateway.values import MalformedJSON, decode_text, next_value
from raftkv.pb import inspect_pb2, kv_pb2, rpc_pb2
from tests.unit.api.gateway_support import run

REQUESTS = sorted({binding.request for binding in BINDINGS.values()}, key=lambda each: each.DESCRIPTOR.full_name)
RESPONSES = sorted({binding.response for binding in BINDINGS.values()}, key=lambda each: each.DESCRIPTOR.full_name)


def read(text: str, message: Message) -> Any:
    found = run(next_value(text, 0, 10_000))
    assert found is not None
    run(BASE64.fill(message, found[0]))
    return message


def range_of(text: str) -> rpc_pb2.RangeRequest:
    return read(text, rpc_pb2.RangeRequest())


# --- any message --------------------------------------------------------------------------------------------------

_INTEGERS = {
    FieldDescriptor.TYPE_INT32: (-(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_UINT32: (0, 2**32 - 1),
    FieldDescriptor.TYPE_INT64: (-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_UINT64: (0, 2**64 - 1),
}


def _values(field: Any, depth: int) -> st.SearchStrategy[Any]:
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        return _contents(field.message_type, depth + 1)
    if field.type == FieldDescriptor.TYPE_ENUM:
        return st.sampled_from([value.number for value in field.enum_type.values]) | st.integers(0, 99)
    if field.type == FieldDescriptor.TYPE_BOOL:
        return st.booleans()
    if field.type == FieldDescriptor.TYPE_BYTES:
        return st.binary(max_size=20)
    if field.type == FieldDescriptor.TYPE_STRING:
        return st.text(max_size=10)
    if field.type == FieldDescriptor.TYPE_DOUBLE:
        return st.floats(allow_nan=False)
    return st.integers(*_INTEGERS[field.type])


def _contents(descriptor: Any, depth: int = 0) -> st.SearchStrategy[dict[str, Any]]:
    """Arguments for the message's constructor: any fields, at most one of a oneof."""
    fields = [field for field in descriptor.fields if depth < 4 or field.type != FieldDescriptor.TYPE_MESSAGE]

    @st.composite
    def draw_fields(draw: st.DrawFn) -> dict[str, Any]:
        chosen: dict[str, Any] = {}
        groups = set()
        for field in draw(st.lists(st.sampled_from(fields), unique_by=lambda field: field.name)) if fields else ():
            group = field.containing_oneof.name if field.containing_oneof else field.name
            if group not in groups:
                groups.add(group)
                values = _values(field, depth)
                chosen[field.name] = draw(st.lists(values, max_size=3) if field.is_repeated else values)
        return chosen

    return st.deferred(draw_fields)


@st.composite
def messages(draw: st.DrawFn, types: list[type[Message]]) -> Message:
    kind = draw(st.sampled_from(types))
    return kind(**draw(_contents(kind.DESCRIPTOR)))


@given(messages(REQUESTS + RESPONSES))
def test_round_trip(message: Message) -> None:
    assert read(BASE64.to_json(message), type(message)()) == message


@given(messages(REQUESTS + RESPONSES))
def test_output_matches_protobufs_json_format(message: Message) -> None:
    """The names of the .proto file, 64-bit integers as strings, bytes as base64, no default values (H-24)."""
    expected = json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert json.loads(BASE64.to_json(message)) == expected


@given(messages(REQUESTS))
def test_lower_camel_case_is_read(message: Message) -> None:
    """H-24, H-25."""
    text = json_format.MessageToJson(message, preserving_proto_field_name=False)
    assert read(text, type(message)()) == message


@given(messages(RESPONSES), st.sampled_from([0, 10, 1 << 20]))
def test_chunks_join_to_the_same_json(message: Message, chunk_bytes: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gateway_json, "CHUNK_BYTES", chunk_bytes)
        assert "".join(BASE64.chunks(message)) == BASE64.to_json(message)


@pytest.mark.parametrize(("value", "written"), [("0.5", 0.5), ("-inf", "-Infinity"), ("nan", "NaN")])
def test_double_is_a_number_unless_json_has_none_for_it(value: str, written: object) -> None:
    assert json.loads(BASE64.to_json(inspect_pb2.Figure(value=float(value)))) == {"value": written}


def test_long_list_is_split_into_many_chunks() -> None:
    kvs = [kv_pb2.KeyValue(key=b"%d" % number, value=bytes(100)) for number in range(1000)]
    response = rpc_pb2.RangeResponse(kvs=kvs, count=1000)
    chunks = list(BASE64.chunks(response))
    assert len(chunks) > 1000
    assert max(map(len, chunks)) < 1000
    assert json.loads("".join(chunks))["count"] == "1000"


# --- single values ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"key":"Zm9v"}', {"key": b"foo"}),
        ('{"key":"Zm9vYQ"}', {"key": b"fooa"}),
        ('{"key":"-_-_"}', {"key": b"\xfb\xff\xbf"}),
        ('{"key":"+/+/"}', {"key": b"\xfb\xff\xbf"}),
        (r'{"key":"Zm\n9v"}', {"key": b"foo"}),
        ('{"key":null,"limit":null}', {}),
        ('{"limit":7}', {"limit": 7}),
        ('{"limit":"7"}', {"limit": 7}),
        ('{"limit":"-7"}', {"limit": -7}),
        ('{"limit":1.0}', {"limit": 1}),
        ('{"limit":1e3}', {"limit": 1000}),
        ('{"limit":"1e3"}', {"limit": 1000}),
        ('{"limit":9223372036854775807}', {"limit": 2**63 - 1}),
        ('{"limit":9007199254740993.0}', {"limit": 2**53 + 1}),
        ('{"sort_order":"DESCEND","sortTarget":2}', {"sort_order": 2, "sort_target": 2}),
        ('{"sort_order":"SIDEWAYS"}', {}),
        ('{"sort_order":77}', {"sort_order": 77}),
        ('{"serializable":true,"keysOnly":false}', {"serializable": True}),
        ('{"unknown":[1,{"key":"?"}],"KEY":"Zm9v","key ":"Zm9v"}', {}),
        (' \n\t{ "key" : "Zm9v" } ', {"key": b"foo"}),
    ],
)
def test_accepted_values(text: str, expected: dict[str, Any]) -> None:
    """H-24."""
    assert range_of(text) == rpc_pb2.RangeRequest(**expected)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "xx",
        "[]",
        "null",
        "5",
        "{",
        '{"key":',
        '{"key":"Zm9v",}',
        "{'key':1}",
        '{"key":"!!"}',
        '{"key":"a"}',
        '{"key":"Zm9vYQ="}',
        '{"key":"=="}',
        '{"key":"Zm9v=YQ="}',
        '{"key":"+_+_"}',
        r'{"key":"\u00e9"}',
        '{"key":5}',
        '{"key":{}}',
        '{"key":"Zm9v","key":"Zm9v"}',
        '{"range_end":"Zm9v","rangeEnd":"Zm9v"}',
        '{"limit":"abc"}',
        '{"limit":""}',
        '{"limit":" 1"}',
        '{"limit":"007"}',
        '{"limit":"+1"}',
        '{"limit":"\u0663"}',
        '{"limit":1.5}',
        '{"limit":true}',
        '{"limit":9223372036854775808}',
        '{"limit":1e400}',
        '{"limit":"1e999999999"}',
        '{"limit":1e-999999999}',
        '{"limit":1e99999999999999999999}',
        '{"limit":' + "9" * 10_000 + "}",
        '{"limit":NaN}',
        '{"other":Infinity}',
        '{"serializable":"true"}',
        '{"serializable":1}',
        '{"sort_order":true}',
        '{"sort_order":99999999999}',
        "\ufeff{}",
        '{"other":' + "[" * 100_000,
        '{"other":' + '{"a":' * 100_000,
    ],
)
def test_values_that_are_rejected(text: str) -> None:
    """H-31."""
    with pytest.raises(MalformedJSON) as raised:
        run(BASE64.fill(rpc_pb2.RangeRequest(), (run(next_value(text, 0, 10_000)) or (None,))[0]))
    assert len(str(raised.value)) < 300


def test_truncated_json_reports_eof() -> None:
    with pytest.raises(MalformedJSON, match=r"^unexpected EOF$"):
        run(next_value('{"key":"Zm9v"', 0, 10_000))


@pytest.mark.parametrize("name", [r"\ud800", r"\udfff x"])
def test_lone_surrogate_is_rejected(name: str) -> None:
    with pytest.raises(MalformedJSON):
        read(f'{{"name":"{name}"}}', rpc_pb2.AuthUserAddRequest())


# --- lists and members of a oneof ---------------------------------------------------------------------------------


def test_null_does_not_set_a_oneof() -> None:
    txn = read('{"compare":[{"create_revision":null,"version":"3"}]}', rpc_pb2.TxnRequest())
    assert txn.compare[0].version == 3


@pytest.mark.parametrize(
    "text",
    [
        '{"success":[{"requestPut":{},"requestRange":{}}]}',
        '{"success":[null]}',
        '{"success":[5]}',
        '{"success":{}}',
        '{"success":"x"}',
        '{"success":[{"request_put":[]}]}',
    ],
)
def test_lists_that_are_rejected(text: str) -> None:
    with pytest.raises(MalformedJSON):
        read(text, rpc_pb2.TxnRequest())


def test_nesting_depth_is_limited() -> None:
    def nested(depth: int) -> str:
        return '{"success":[{"request_txn":' * depth + "{}" + "}]}" * depth

    read(nested(40), rpc_pb2.TxnRequest())
    with pytest.raises(MalformedJSON, match="depth"):
        read(nested(200), rpc_pb2.TxnRequest())


# --- fuzzing ------------------------------------------------------------------------------------------------------

_ANY_JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(max_size=5)
    | st.sampled_from(["Zm9v", "1", "PUT"]),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(
                [field.name for kind in REQUESTS for field in kind.DESCRIPTOR.fields]
                + ["request_txn", "success", "compare", "x"]
            ),
            inner,
            max_size=4,
        )
    ),
    max_leaves=12,
)


@pytest.mark.slow
@given(_ANY_JSON, st.sampled_from(REQUESTS))
def test_any_json_is_parsed_or_rejected(value: Any, kind: type[Message]) -> None:
    try:
        message = read(json.dumps(value), kind())
    except MalformedJSON:
        return
    assert kind.FromString(message.SerializeToString()) == message


@given(st.binary(max_size=200) | st.text(alphabet='{}[]",:0123456789.eE+-ntf \\u', max_size=60).map(str.encode))
def test_any_bytes_are_parsed_or_rejected(body: bytes) -> None:
    try:
        found = run(next_value(decode_text(body), 0, 10_000))
        if found is not None:
            run(BASE64.fill(rpc_pb2.TxnRequest(), found[0]))
    except MalformedJSON:
        pass
