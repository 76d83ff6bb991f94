"""The names in raftkv.client and raftkv.testing, and their signatures."""

import asyncio
import enum
import inspect
import re
import typing
from contextlib import suppress

import raftkv.client
import raftkv.testing
from bench.harness.ports import free_port
from raftkv.testing import pytest_plugin


def of_callable(path, function):
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return
    plain = inspect.unwrap(function)
    is_async = inspect.iscoroutinefunction(plain) or inspect.isasyncgenfunction(plain)
    yield f"python {path} {'async ' * is_async}callable"
    parameters = [each for each in signature.parameters.values() if each.name not in ("self", "cls")]
    required = [each.name for each in parameters if each.default is each.empty and "VAR" not in each.kind.name]
    yield f"python {path} requires ({', '.join(required)})"
    for position, each in enumerate(parameters, 1):
        name = {"VAR_POSITIONAL": "*", "VAR_KEYWORD": "**"}.get(each.kind.name, each.name)
        default = "" if each.default is each.empty else "=" + re.sub(r" at 0x\w+", "", repr(each.default))
        yield f"python {path} parameter {name}{default}"
        if each.kind.name in ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"):
            yield f"python {path} position {position} {name}"
    if isinstance(signature.return_annotation, str) and not inspect.isclass(function):
        returned = signature.return_annotation
        is_variable = isinstance(getattr(plain, "__globals__", {}).get(returned), typing.TypeVar)
        if is_variable or any(each.annotation == f"type[{returned}]" for each in parameters):
            returned = "Answer"  # its name in the first listing; no program sees the name of a type variable
        yield f"python {path} returns {returned}"
        if generic := re.fullmatch(r"([A-Z]\w*)\[.*\]", returned):  # a class may become generic
            yield f"python {path} returns {generic[1]}"


def of_class(path, cls, is_exported=True):
    yield f"python {path} class"
    if issubclass(cls, enum.Enum):
        yield from (f"python {path}.{each.name} = {each.value!r}" for each in cls)
        return
    if is_exported:
        yield from (
            f"python {path} is {base.__name__}" for base in cls.__mro__[1:-1] if not base.__name__.startswith("_")
        )
        yield from of_callable(path, cls)
    for base in cls.__mro__:
        if not base.__module__.startswith("raftkv"):
            continue
        names = {*vars(base), *vars(base).get("__annotations__", ())}
        with suppress(OSError, TypeError):  # attributes that are set in methods
            names |= set(re.findall(r"self\.([a-z]\w*)(?:: [^=\n]+)? = ", inspect.getsource(base)))
        for name in names:
            if name.startswith("_") and not re.fullmatch(r"__(a?enter|a?exit|a?iter|a?next|len|getitem|bool)__", name):
                continue
            value = getattr(cls, name, None)
            if inspect.isfunction(value) or inspect.ismethod(value):
                yield from of_callable(f"{path}.{name}", value)
            else:
                yield f"python {path}.{name} attribute"


async def parts_of(kind):
    """Such as client.auth and client.leases. A client connects only when it is called."""
    client = getattr(raftkv.client, kind)(f"127.0.0.1:{free_port()}")
    found = {name: type(getattr(client, name)) for name in dir(client) if not name.startswith("_")}
    closing = client.close()
    if inspect.isawaitable(closing):
        await closing
    return found


def python_api():
    for module in (raftkv.client, raftkv.testing):
        for each in module.__all__:
            value = getattr(module, each)
            yield from (of_class if inspect.isclass(value) else of_callable)(f"{module.__name__}.{each}", value)
    for kind in ("Client", "AsyncClient"):
        for name, cls in asyncio.run(parts_of(kind)).items():
            if cls.__module__.startswith("raftkv"):
                yield from of_class(f"raftkv.client.{kind}.{name}", cls, is_exported=False)
    fixtures = re.findall(r"^@pytest.fixture.*\ndef ([a-z]\w*)", inspect.getsource(pytest_plugin), re.MULTILINE)
    yield from (f"fixture {name}" for name in fixtures)
