import pytest

from backwave_django.pumps.own_process.headroom import read_memory_headroom


@pytest.mark.parametrize(
    ("own_group", "limits", "headroom"),
    [
        ("0::/", {"": "1000"}, 430),
        ("0::/", {"": "max"}, None),
        ("0::/jobs.slice/worker.service", {"jobs.slice/worker.service": "2000"}, 1430),
        ("0::/a/b", {"a": "700", "a/b": "2000"}, 130),
        ("4:memory:/docker/1", {}, None),
    ],
)
def test_tightest_limit_counts_without_cached_files(tmp_path, own_group, limits, headroom):
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text(f"{own_group}\n", encoding="utf-8")
    for group, limit in limits.items():
        folder = tmp_path / "sys/fs/cgroup" / group
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "memory.max").write_text(f"{limit}\n", encoding="utf-8")
        (folder / "memory.current").write_text("600\n", encoding="utf-8")
        (folder / "memory.stat").write_text(
            "anon 570\ninactive_file 10\nactive_file 5\nslab_reclaimable 15\n", encoding="utf-8"
        )
    assert read_memory_headroom(tmp_path) == headroom


def test_system_without_control_groups_has_no_limit(tmp_path):
    assert read_memory_headroom(tmp_path) is None
