"""Routes, gRPC methods and metrics, as a running member serves them.

Metrics that an idle member lacks, and the names of new routes, come from tables that are found by their shape.
"""

import http.client
import importlib
import re
import tempfile
from pathlib import Path

import raftkv
from bench.harness.ports import free_port
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server


def modules_with(pattern):
    """The modules of the package whose source matches."""
    root = Path(raftkv.__file__).parent
    for path in sorted(root.rglob("*.py")):
        if re.search(pattern, path.read_text(), re.MULTILINE):
            name = ".".join(path.relative_to(root.parent).with_suffix("").parts)
            yield importlib.import_module(name.removesuffix(".__init__"))


def metrics():
    for module in modules_with(r'"(etcd|raftkv|grpc|process)_\w+",'):
        for table in vars(module).values():
            for family in table if type(table) in (tuple, list) else ():
                if all(hasattr(family, each) for each in ("name", "kind", "labels")):
                    yield f"metric {family.name} {getattr(family.kind, 'value', family.kind)}"
                    yield from (f"label {family.name} {label}" for label in family.labels)


def routes(earlier):
    """Candidates, which the running member confirms."""
    found = {line.split()[3] for line in earlier if line.startswith("http client POST /v3/")}
    for module in modules_with(r'"/v3'):
        for table in vars(module).values():
            found |= {key for key in (table if type(table) is dict else ()) if str(key).startswith("/v3/")}
    return found


def services():
    for module in modules_with(r"^DESCRIPTOR = "):
        yield from module.DESCRIPTOR.services_by_name.values()


def of_message(message, seen):
    if message.full_name not in seen:
        seen.add(message.full_name)
        for field in message.fields:
            yield f"field {message.full_name} {field.number} {field.name} type={field.type}"
            if field.message_type:
                yield from of_message(field.message_type, seen)
            if field.enum_type:
                yield from (f"enum {field.enum_type.full_name} {v.number} {v.name}" for v in field.enum_type.values)


def ask(port, method, path):
    """(status, body). POST has a body that is no JSON, so that nothing is done."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    try:
        connection.request(method, path, "]" if method == "POST" else None)
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def running_member(earlier):
    probes = free_port()
    flags = [f"--listen-metrics-urls=http://127.0.0.1:{probes}", "--metrics=extensive", "--enable-grpc-reflection"]
    with tempfile.TemporaryDirectory() as work:
        server = Server(RAFTKV, Path(work), flags)
        try:
            server.start()
            client, peer = (int(url.rpartition(":")[2]) for url in (server.client_url, server.peer_url))
            yield from pages(client=client, peer=peer, metrics=probes)  # first: probes have metrics of their own
            yield from scraped(ask(client, "GET", "/metrics")[1].decode())
            for path in routes(earlier):
                for spelling in (path, path.replace("/v3/", "/v3beta/", 1)):
                    if ask(client, "POST", spelling)[0] != 404:
                        yield f"http client POST {spelling}"
        finally:
            server.kill9()


def scraped(page):
    """A member counts the calls of each method that it serves from its start, so /metrics names them all."""
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", page, re.MULTILINE):
        yield from (f"scraped {name}", f"metric {name} {kind}")
    seen = set()
    for service in services():
        for method in service.methods:
            if f'grpc_method="{method.name}",grpc_service="{service.full_name}"' in page:
                request = "stream " * method.client_streaming + method.input_type.full_name
                response = "stream " * method.server_streaming + method.output_type.full_name
                yield f"grpc {service.full_name}/{method.name} ({request}) -> ({response})"
                yield from of_message(method.input_type, seen)
                yield from of_message(method.output_type, seen)


def pages(**ports):
    paths = {"/health", "/livez", "/readyz", "/version", "/metrics", "/members", "/debug/vars", "/raftkv/member"}
    paths |= {"/console", "/console/"}
    for probe in ("/livez", "/readyz"):
        checks = re.findall(r"\[[+-]\](\w+)", ask(ports["client"], "GET", f"{probe}?verbose")[1].decode())
        paths |= {f"{probe}/{check}" for check in checks}
    for name, port in ports.items():
        yield from (f"http {name} GET {path}" for path in paths if ask(port, "GET", path)[0] < 400)
