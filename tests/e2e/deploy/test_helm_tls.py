"""deploy/helm/raftkv: real members with the TLS settings that it renders."""

from __future__ import annotations

import http.client
import ssl
from pathlib import Path
from urllib.parse import urlsplit

from tests.e2e.deploy.helm_support import Objects, render
from tests.e2e.statefulset.support import StatefulSet
from tests.support.cli import run_cli

PASSWORD = "hunter2"


def chart(*, client_cert_auth: bool) -> Objects:
    return render(
        f"tls: {{existingSecret: a, clientCertAuth: {client_cert_auth}}}\nauth: {{rbac: {{existingSecret: b}}}}"
    )


def mounted(text: str, cluster: StatefulSet) -> str:
    """With the cluster's files in place of those of the Secrets."""
    for file, key in (("ca.crt", "ca"), ("tls.crt", "cert"), ("tls.key", "key")):
        text = text.replace(f"/etc/raftkv/tls/{file}", cluster.tls_files[key])
    return text.replace("/etc/raftkv/root/password", str(cluster.password_file))


def apply_settings(objects: Objects, cluster: StatefulSet) -> None:
    def is_of_tls(name: str) -> bool:
        return any(word in name for word in ("CERT", "KEY", "_CA_"))

    for name in list(filter(is_of_tls, cluster.config_map)):
        del cluster.config_map[name]
    cluster.config_map |= {
        name: mounted(value, cluster) for name, value in objects.settings().items() if is_of_tls(name)
    }


def admits_without_certificate(url: str, cluster: StatefulSet) -> bool:
    context = ssl.create_default_context(cafile=cluster.tls_files["ca"])
    connection = http.client.HTTPSConnection(urlsplit(url).netloc, context=context)
    try:
        connection.request("GET", "/version")
        connection.getresponse().close()
    except (ssl.SSLError, ConnectionError):
        return False
    finally:
        connection.close()
    return True


def check_own_clients(objects: Objects, cluster: StatefulSet, ordinal: int) -> None:
    """The pod of `helm test`, whose flags the other pods have too, and `kubectl exec`."""
    command = [mounted(word, cluster) for word in objects.command("test")[1:] if not word.startswith("--endpoints=")]
    done = run_cli([*command, f"--endpoints={cluster.client_url(ordinal)}"])
    assert done.returncode == 0, done.stderr
    done = run_cli(["put", "a", "b", f"--user=root:{PASSWORD}"], environ=cluster.environment(ordinal))
    assert done.returncode == 0, done.stderr


def restart_with(objects: Objects, cluster: StatefulSet, ordinal: int) -> None:
    apply_settings(objects, cluster)
    cluster.stop(ordinal)
    cluster.start(ordinal)
    cluster.wait_ready()


def test_client_certificates_can_be_switched_off_and_on_member_by_member(tmp_path: Path) -> None:
    strict, lenient = chart(client_cert_auth=True), chart(client_cert_auth=False)
    with StatefulSet(tmp_path, 2, tls=True, password=PASSWORD) as cluster:
        apply_settings(strict, cluster)
        cluster.scale(2)
        cluster.wait_ready()

        restart_with(lenient, cluster, 1)
        urls = [cluster.client_url(0), cluster.client_url(1), cluster.pods.peer_url(1)]
        assert [admits_without_certificate(each, cluster) for each in urls] == [False, True, False]
        for ordinal in (0, 1):
            check_own_clients(lenient, cluster, ordinal)
        client = ["get", "a", f"--endpoints={urls[1]}", f"--cacert={cluster.tls_files['ca']}"]
        assert run_cli([*client, f"--user=root:{PASSWORD}"]).stdout == b"a\nb\n"
        assert b"user name is empty" in run_cli(client).stderr

        restart_with(strict, cluster, 1)
        assert not admits_without_certificate(urls[1], cluster)
