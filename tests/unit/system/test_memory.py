import pytest

from raftkv.system.memory import cache_capacity_bytes


@pytest.mark.parametrize(
    ("cgroup", "limits", "capacity"),
    [
        ("0::/", {"memory.max": "max"}, 8 << 20),
        ("0::/a/b:c", {"a/b:c/memory.max": "max", "a/memory.high": "500"}, 500),
        ("4:memory:/docker/abc\n1:cpu:/", {"memory/memory.limit_in_bytes": "700"}, 700),
    ],
)
def test_the_tightest_limit_counts(tmp_path, cgroup, limits, capacity):
    assert cache_capacity_bytes(tmp_path) == 0
    files = {f"sys/fs/cgroup/{name}": text for name, text in limits.items()}
    for name, text in (files | {"proc/meminfo": "MemAvailable:   8192 kB", "proc/self/cgroup": cgroup}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert cache_capacity_bytes(tmp_path) == capacity
