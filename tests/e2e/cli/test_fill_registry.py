"""`raftkv fill-registry` writes all of its objects, or none."""

import json

import pytest


@pytest.fixture(autouse=True)
def empty_store(run):
    assert run("del", "--prefix", "/").returncode == 0


def keys(run):
    return run("get", "--prefix", "/", "--keys-only").stdout.decode().split()


def test_it_names_what_it_has_stored_and_keys_elsewhere_do_not_stop_it(run):
    run("put", "/registry0", "next to the prefix")
    run("put", "/registry/pods/deleted", "only in the history")
    run("del", "/registry/pods/deleted")

    result = json.loads(run("fill-registry", "-o", "json").stdout)

    assert "/registry/configmaps/shop/web" in result["keys"]
    assert keys(run) == [*result["keys"], "/registry0"]
    assert json.loads(run("get", "/registry0", "-w", "json").stdout)["header"]["revision"] == result["revision"]


@pytest.mark.parametrize("key", ["/registry/pods/default/web", "/registry/configmaps/shop/web"])
def test_a_store_with_keys_there_is_not_changed(run, key):
    run("put", key, "of a real cluster")

    done = run("fill-registry")

    assert (done.returncode, done.stdout) == (1, b"")
    assert b"already has keys under /registry/" in done.stderr
    assert keys(run) == [key]
    assert run("get", key, "--print-value-only").stdout == b"of a real cluster\n"


def test_an_argument_is_rejected(run):
    assert run("fill-registry", "/other/").returncode == 128
    assert keys(run) == []
