"""deploy/in_image/login.py: where a user may ask for a password."""

import pytest

from deploy.in_image import login
from raftkv.config import root_password

NAME = "RAFTKV_ROOT_PASSWORD_FILE"


def request(file, shell=""):
    places = f"\fthe shell\n{shell}\n\f.env\n".encode() + (file if isinstance(file, bytes) else file.encode())
    return login.request_for_a_password(places.decode(errors="replace"))


@pytest.mark.parametrize(
    "file",
    [
        f"A=b\n{NAME}=/secret",
        f"{NAME}=\n{NAME}=$HOME/secret # new\n",
        f"{NAME}=${{HOME}}/secret",
        f"{NAME}=${{UNSET}}",
        f"{NAME}=${{SECRET:-/secret}}",
        f"\ufeffexport {NAME} = '/my secret'\r\n",
        f"{NAME}=/secret\r\n".encode("utf-16"),
        f"    environment:\n      - {NAME}=#secret\n",
        f"services: {{node1: {{environment: {{{NAME}: /secret}}}}}}",
        f'["A=b","{NAME}=/secret"] null',
        f'["RAFTKV_COMPOSE_VARIABLES={NAME}=set "]',
    ],
)
def test_a_setting_is_found(file):
    assert request(file) == f"{NAME} is set in .env"


@pytest.mark.parametrize(
    "file",
    [
        f"\ufeff# {NAME}=/secret",
        f"A=b # {NAME}=/secret",
        f"{NAME}=\r\nA=b",
        f'{NAME}=""',
        f"{NAME}: null",
        f"{NAME}=/secret\n{NAME}=",
        f"MYSQL_ROOT_PASSWORD=a\nMY_{NAME}=b",
        f"environment: {{{NAME}: ${{SECRET:-}}}}",
        f"volumes: [${{{NAME}:-/dev/null}}:/a]",
        f'["{NAME}=","A=b"]',
    ],
)
def test_other_text_asks_for_nothing(file):
    assert request(file) == ""


def test_the_flag_and_guessed_names_count():
    assert request('["serve","--initial-root-password-file=/a"]').startswith("--initial-root-password-file is set")
    assert request("", shell="RAFTKV_ROOT_PASSWORD=a") == "RAFTKV_ROOT_PASSWORD is set in the shell"
    assert root_password._PASSWORD_VARIABLE.pattern == login.VARIABLE


def test_an_empty_variable_of_the_shell_overrides_only_its_own_name():
    assert request(f"{NAME}=/secret", shell=f"{NAME}=") == ""
    assert request("ETCD_ROOT_PASSWORD=a", shell=f"{NAME}=") == "ETCD_ROOT_PASSWORD is set in .env"


def test_another_service_may_have_the_password_of_bitnamis_image():
    assert login.request_for_a_password("\fthe shell\n\fcompose.override.yaml\nETCD_ROOT_PASSWORD: a") == ""
    assert login.request_for_a_password(f"\fthe shell\n\fcompose.override.yaml\n{NAME}: a")
