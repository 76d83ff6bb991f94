"""Builds a `Config`: picks the source, adds defaults, and validates the result."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftkv.config.checks import MAX_QUOTA_BYTES, CheckContext, check_all
from raftkv.config.compound import (
    format_feature_gates,
    parse_allowed,
    parse_auth_token,
    parse_auto_compaction,
    parse_endpoints,
    parse_feature_gates,
    parse_initial_cluster,
    parse_log_rotation,
    parse_rate_limit_overrides,
    with_stages,
)
from raftkv.config.durations import format_duration, parse_duration
from raftkv.config.environment import file_named, read_environ, reject_ignored_variables
from raftkv.config.flags import FlagLine, read_flags
from raftkv.config.inputs import SPELLINGS, Given, Inputs, Notice
from raftkv.config.model import AuditConfig, Config, Discovery, LogConfig, TlsFiles, TracingConfig
from raftkv.config.problems import Problems
from raftkv.config.protection import reject_ignored
from raftkv.config.root_password import (
    FILE_SETTING,
    FILE_VARIABLE,
    RootPassword,
    names_file,
    password_variables,
    reject_request_without_password,
)
from raftkv.config.settings import MIB, SECOND_NS, env_name
from raftkv.config.shared import shared_of
from raftkv.config.tables import FEATURE_GATES, SETTINGS
from raftkv.errors import ConfigError, StartError
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists

DEFAULT_QUOTA_BYTES: Final = 2 * 1024 * MIB
_FILE_VARIABLE: Final = env_name("config-file")
DEFAULTS_VARIABLE: Final = "RAFTKV_DEFAULTS"
"""Flags that replace the built-in defaults. The image sets it: ETCD_* variables would conflict with a user's flags."""
_MAX_REQUEST_BYTES: Final = 2**31 - 1 - 524288
"""A gRPC message has less than 2 GiB, including the overhead that etcd allows."""
_ZERO_MEANS_DEFAULT: Final = (
    "snapshot-count",
    "max-concurrent-streams",
    "self-signed-cert-validity",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "watch-progress-notify-interval",
    "warning-unary-request-duration",
)
_DEFAULT_OUTSIDE: Final = {"bcrypt-cost": (4, 31), "auth-token-ttl": (1, math.inf)}
"""Setting -> its range. As in etcd, any other value means the default."""


def load(argv: Sequence[str], environ: Mapping[str, str]) -> Config:
    """argv: the arguments after `raftkv serve`. Raises ConfigError (exit code 1) or UsageError (exit code 2).

    Reads no file but --config-file. The caller must log the notices of the result.
    """
    return build_config(gather_inputs(read_flags(argv), environ))


def gather_inputs(line: FlagLine, environ: Mapping[str, str], defaults: Sequence[str] = ()) -> Inputs:
    """The first half of `load`: merges all sources. `defaults`: flags with the lowest precedence."""
    # These are not the variables of flags, so they also apply beside a configuration file.
    for_password = [name for name in password_variables(environ) if name != FILE_VARIABLE]
    inputs = _pick_source(line.inputs, {name: text for name, text in environ.items() if name not in for_password})
    _check_root_password_is_kept(line.inputs, environ, inputs)
    _pick_root_password(inputs, {name: environ[name] for name in for_password})
    _add_defaults(inputs, environ.get(DEFAULTS_VARIABLE, "").split(), f"environment variable {DEFAULTS_VARIABLE}")
    _add_defaults(inputs, defaults, "default for this program name")
    _check_data_dir_is_kept(inputs)
    inputs.root_password = inputs.root_password or _password_in_file(inputs)
    if inputs.root_password is None:
        reject_request_without_password(environ)
    return inputs


def build_config(inputs: Inputs) -> Config:
    """The second half of `load`: adds the built-in defaults, and validates the result."""
    values = _with_defaults(inputs)
    if "auto-compaction-on-quota" in inputs.values:
        values["initial-auto-compaction-on-quota"] = False
    unparsed = dict(values)
    _fill_in(values, inputs)
    _warn_about_no_effect_gates(values["feature-gates"], inputs)
    check_all(CheckContext(values, inputs))
    inputs.problems.raise_any()
    if inputs.no_effect:
        inputs.notices.append(Notice("settings are accepted but have no effect", inputs.no_effect))
    return _build(values, inputs, shared_of(unparsed | _canonical(values)))


def check_syntax(environ: Mapping[str, str]) -> None:
    """For a part of a member's variables: raises ConfigError only if it could not start whatever the others are."""
    inputs = Inputs()
    known = {env_name(name) for name in SPELLINGS}
    read_environ({name: text for name, text in environ.items() if name in known}, inputs)
    _fill_in(_with_defaults(inputs), inputs)
    inputs.problems.raise_any()


def _with_defaults(inputs: Inputs) -> dict[str, Any]:
    defaults = {name: setting.default_value() for name, setting in SETTINGS.items()}
    return defaults | {name: given.value for name, given in inputs.values.items()}


def _canonical(values: Mapping[str, Any]) -> dict[str, Any]:
    """Normalises values that have several spellings, so that members with the same behaviour report the same
    settings."""
    compaction, token = values["auto-compaction"], values["auth-token"]
    retention = "0"
    if compaction is not None:
        retention = str(compaction.revisions or format_duration(round(compaction.period_s * SECOND_NS)))
    quota = _quota(values["quota-backend-bytes"])
    options = dict(token.options)
    if "ttl" in options:
        options["ttl"] = format_duration(parse_duration(options["ttl"]))
    return {name: values[name] for name in _ZERO_MEANS_DEFAULT} | {
        "auto-compaction-mode": "revision" if compaction is not None and compaction.revisions else "periodic",
        "auto-compaction-retention": retention,
        "quota-backend-bytes": 0 if quota == DEFAULT_QUOTA_BYTES else quota or -1,
        "feature-gates": format_feature_gates(values["feature-gates"], verifies=values["verifies-at-start"]),
        "auth-token": ",".join((token.kind, *(f"{name}={text}" for name, text in sorted(options.items())))),
    }


def _pick_source(flags: Inputs, environ: Mapping[str, str]) -> Inputs:
    """With a configuration file, flags and environment variables are ignored, as in etcd; a notice lists them."""
    path = _config_file(flags, environ)
    if path is None:
        read_environ(environ, flags)
        return flags
    flags.problems.raise_any()  # an unreadable command line is an error, even if its flags would be ignored
    ignored = [given.origin for name, given in flags.values.items() if name != "config-file"]
    ignored += [given.origin for given in flags.gates.values()]
    ignored += [
        f"environment variable {key}"
        for key in sorted(environ)
        if key.startswith("ETCD_") and environ[key] and key != _FILE_VARIABLE
    ]
    # Imported lazily: the YAML parser would slow down every start without a file.
    from raftkv.config.yamlfile import read_yaml

    inputs = read_yaml(Path(path.value))
    inputs.values["config-file"] = path
    why = "flags and environment variables are ignored beside --config-file"
    for name, given in flags.values.items():
        reject_ignored(inputs, name, given.value, given.origin, why)
    reject_ignored_variables(environ, inputs, why)
    if ignored:
        fields = {"config_file": path.value, "ignored": ignored}
        inputs.notices.append(Notice("using configuration file; flags and environment variables are ignored", fields))
    return inputs


def _check_root_password_is_kept(flags: Inputs, environ: Mapping[str, str], inputs: Inputs) -> None:
    """Raises ConfigError if that setting was given but would not apply, so that the cluster would be open."""
    name = FILE_SETTING
    kept = inputs.values.get(name)
    if kept is not None and kept.value:
        return
    if name not in flags.values and not file_named(environ.get(env_name(name), "")):
        return
    if inputs is flags:
        raise ConfigError(f"--{name} is empty", "Name the file with root's password, or leave the flag out.")
    raise ConfigError(
        f"--{name} would be ignored, like all flags and environment variables beside --config-file",
        f"Set {name} in the configuration file.",
    )


def _pick_root_password(inputs: Inputs, variables: Mapping[str, str]) -> None:
    """The setting takes precedence, and then the first variable."""
    inputs.root_password = _password_in_file(inputs)
    for name, text in variables.items():
        origin = f"environment variable {name}"
        if inputs.root_password is not None:
            fields = {"setting": inputs.root_password.origin, "ignored": origin}
            inputs.notices.append(Notice("root's password is set twice", fields))
        elif names_file(name):
            inputs.values[FILE_SETTING] = Given(file_named(text), origin)
            inputs.root_password = _password_in_file(inputs)
        else:
            inputs.root_password = RootPassword(origin, text=text)


def _password_in_file(inputs: Inputs) -> RootPassword | None:
    file = inputs.values.get(FILE_SETTING)
    return RootPassword(file.origin, file.value) if file is not None and file.value else None


def _add_defaults(inputs: Inputs, flags: Sequence[str], origin: str) -> None:
    defaults = read_flags(flags).inputs
    try:
        defaults.problems.raise_any()
    except StartError as why:
        raise ConfigError(f"{origin}: {why.text}", why.hint) from None
    # Images before 0.2.0 applied no defaults if there was a configuration file, so that data is in NAME.etcd.
    if "config-file" in inputs.values and _has_data(_builtin_directory(inputs)):
        defaults.values.pop("data-dir", None)
    for name, given in defaults.values.items():
        inputs.values.setdefault(name, Given(given.value, origin))


def _check_data_dir_is_kept(inputs: Inputs) -> None:
    """A new store in the default directory would hide the data in the named one, or be on no volume. A member that has
    always run in the default directory continues there."""
    if inputs.ignored_data_dir is None:
        return
    (named, why), default = inputs.ignored_data_dir, inputs.values.get("data-dir")
    used = _builtin_directory(inputs) if default is None else Path(default.value)
    if not _has_data(used) and used.absolute() != Path(named.value).absolute():
        instead = "data-dir in the configuration file" if "config-file" in inputs.values else env_name("data-dir")
        hint = f"Set {instead} instead. To start an empty store in {used}, remove {named.origin}."
        inputs.problems.add(ConfigError(f"{named.origin} names the data directory, but {why}", hint), "data-dir")


def _builtin_directory(inputs: Inputs) -> Path:
    name = inputs.values["name"].value if "name" in inputs.values else SETTINGS["name"].default_value()
    return Path(f"{name}.etcd")


def _has_data(directory: Path) -> bool:
    try:
        return exists(MemberPaths(directory).member)
    except OSError:
        return True  # opening it reports the cause


def _config_file(flags: Inputs, environ: Mapping[str, str]) -> Given | None:
    named = flags.values.get("config-file")
    variable = file_named(environ.get(_FILE_VARIABLE, ""))
    if named is not None and variable:
        raise ConfigError(
            f"{named.origin} and environment variable {_FILE_VARIABLE} set the same thing",
            "Remove one of the two.",
        )
    if variable:
        return Given(variable, f"environment variable {_FILE_VARIABLE}")
    return named if named is not None and named.value else None


def _fill_in(values: dict[str, Any], inputs: Inputs) -> None:
    """Parses the settings with their own syntax, and computes defaults that depend on other settings.

    An invalid value is recorded as a problem in `inputs`, and replaced by the default.
    """
    read = partial(_read, values, inputs.problems)
    for name in _ZERO_MEANS_DEFAULT:
        values[name] = values[name] or SETTINGS[name].default_value()
    for name, (least, most) in _DEFAULT_OUTSIDE.items():
        if not least <= values[name] <= most:
            fields = {"setting": name, "value": values[name], "default": SETTINGS[name].default}
            inputs.notices.append(Notice("value is out of range; using the default", fields))
            values[name] = SETTINGS[name].default_value()
    values["max-request-bytes"] = min(values["max-request-bytes"], _MAX_REQUEST_BYTES)
    members = read(parse_initial_cluster, "initial-cluster")
    if not members and not (values["discovery-endpoints"] or values["discovery-srv"]):
        members = {values["name"]: values["initial-advertise-peer-urls"]}
    values["initial-cluster"] = members
    chosen = read(partial(parse_feature_gates, old_flags=inputs.gates), "feature-gates")
    values["feature-gates"] = {gate.name: gate.default for gate in FEATURE_GATES.values()} | with_stages(chosen)
    values["verifies-at-start"] = chosen.get("InitialCorruptCheck", True)
    values["auto-compaction"] = read(parse_auto_compaction, "auto-compaction-mode", "auto-compaction-retention")
    values["auth-token"] = read(parse_auth_token, "auth-token")
    values["rate-limit-overrides"] = read(parse_rate_limit_overrides, "rate-limit-overrides")
    values["client-tls"] = _tls(values, "")
    values["peer-tls"] = _tls(values, "peer-")
    values["discovery-config"] = _discovery(values, read)
    values["cors"] = parse_allowed(values["cors"])
    values["host-whitelist"] = parse_allowed(values["host-whitelist"])
    values["log-outputs"] = values["log-outputs"] or ("default",)
    values["log-rotation"] = read(parse_log_rotation, "log-rotation-config-json")
    audit_flag = "audit-log-rotation-config-json"
    values["audit-log-rotation"] = read(partial(parse_log_rotation, flag=f"--{audit_flag}"), audit_flag)


def _read(values: dict[str, Any], problems: Problems, parse: Callable[..., Any], *names: str) -> Any:
    try:
        return parse(*(values[name] for name in names))
    except ConfigError as why:
        problems.add_parse_error(why, *names)
        return parse(*(SETTINGS[name].default_value() for name in names))


def _discovery(values: dict[str, Any], read: Callable[..., Any]) -> Discovery | None:
    """None without a token and endpoints. `checks` rejects one without the other."""
    has_tls_settings = any(values[f"discovery-{name}"] for name in ("cacert", "cert", "insecure-skip-tls-verify"))
    scheme = "http" if values["discovery-insecure-transport"] and not has_tls_settings else "https"
    endpoints = read(partial(parse_endpoints, "--discovery-endpoints", scheme=scheme), "discovery-endpoints")
    user, _, password = values["discovery-user"].partition(":")
    found = Discovery(
        token=values["discovery-token"],
        endpoints=endpoints,
        dial_timeout_s=values["discovery-dial-timeout"] / SECOND_NS,
        request_timeout_s=values["discovery-request-timeout"] / SECOND_NS,
        keepalive_time_s=values["discovery-keepalive-time"] / SECOND_NS,
        keepalive_timeout_s=values["discovery-keepalive-timeout"] / SECOND_NS,
        insecure_skip_tls_verify=values["discovery-insecure-skip-tls-verify"],
        cert_file=values["discovery-cert"],
        key_file=values["discovery-key"],
        cacert_file=values["discovery-cacert"],
        user=user,
        password=values["discovery-password"] or password,
    )
    return found if found.token or found.endpoints else None


def _tracing(values: dict[str, Any]) -> TracingConfig | None:
    names = "address", "service-name", "instance-id", "sampling-rate"
    address, service_name, instance_id, rate = (values[f"distributed-tracing-{name}"] for name in names)
    if not values["enable-distributed-tracing"]:
        return None
    url = values["advertise-client-urls"][0]
    host, port = (url.path, 0) if url.is_unix else (url.host, url.port)
    return TracingConfig(address, service_name, instance_id, rate, host, port)


def _tls(values: dict[str, Any], side: str) -> TlsFiles:
    """`side`: "peer-", or empty for clients."""
    return TlsFiles(
        cert_file=values[f"{side}cert-file"],
        key_file=values[f"{side}key-file"],
        trusted_ca_file=values[f"{side}trusted-ca-file"],
        client_cert_auth=values[f"{side}client-cert-auth"],
        client_cert_file=values[f"{side}client-cert-file"],
        client_key_file=values[f"{side}client-key-file"],
        crl_file=values[f"{side or 'client-'}crl-file"],
        allowed_cns=values["peer-cert-allowed-cn"] if side else (),
        allowed_hostnames=values[f"{side or 'client-'}cert-allowed-hostname"],
        auto_tls=values[f"{side}auto-tls"],
        skip_client_san_verification=bool(side) and values["peer-skip-client-san-verification"],
    )


def _warn_about_no_effect_gates(gates: Mapping[str, bool], inputs: Inputs) -> None:
    for name, on in gates.items():
        gate = FEATURE_GATES[name]
        if on != gate.default and gate.no_effect:
            fields = {"feature": name, "because": gate.no_effect}
            inputs.notices.append(Notice("feature gate is accepted but has no effect", fields))


def _quota(given_bytes: int) -> int | None:
    """None means no quota."""
    if given_bytes < 0 or given_bytes > MAX_QUOTA_BYTES:
        return None
    return given_bytes or DEFAULT_QUOTA_BYTES


def _build(values: dict[str, Any], inputs: Inputs, shared: Mapping[str, str]) -> Config:
    """A field gets the value of the same name, unless it is computed here. The suffix _s converts a duration."""

    def value_of(field: str) -> Any:
        value = values[field.removesuffix("_s").removesuffix("_ms").replace("_", "-")]
        return value / SECOND_NS if field.endswith("_s") else value

    data_dir = Path(values["data-dir"] or f"{values['name']}.etcd")
    outputs = tuple("stderr" if out in ("default", "systemd/journal") else out for out in values["log-outputs"])
    computed: dict[str, Any] = {
        "data_dir": data_dir,
        "wal_dir": Path(values["wal-dir"]) if values["wal-dir"] else MemberPaths(data_dir).default_wal,
        "quota_backend_bytes": _quota(values["quota-backend-bytes"]),
        "discovery": values["discovery-config"],
        "scrub_bytes_per_s": values["scrub-rate-bytes"],
        "bootstrap_defrag_threshold_bytes": values["bootstrap-defrag-threshold-megabytes"] << 20,
        "self_signed_cert_validity_years": values["self-signed-cert-validity"],
        "auth_token_ttl_s": values["auth-token-ttl"],
        "root_password": inputs.root_password,
        "log": LogConfig(
            level=values["log-level"],
            format=values["log-format"],
            outputs=outputs,
            rotation=values["log-rotation"] if values["enable-log-rotation"] else None,
        ),
        "audit": AuditConfig(values["audit-log"], values["audit-log-rotation"]) if values["audit-log"] else None,
        "tracing": _tracing(values),
        "shared": shared,
        "given": {key: given.origin for key, given in inputs.values.items()},
        "notices": tuple(inputs.notices),
    }
    others = (each.name for each in dataclasses.fields(Config) if each.name not in computed)
    return Config(**computed, **{name: value_of(name) for name in others})
