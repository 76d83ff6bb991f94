"""The meta page of bbolt, compared with one that etcd 3.7 has written."""

from __future__ import annotations

import pytest

from raftkv.state.etcdfiles.bbolt.layout import META_BYTES, NO_FREELIST, BboltError, Meta, pack_meta, unpack_meta

OF_ETCD = bytes.fromhex(
    "edda0ced02000000001000000000000004000000000000000000000000000000ffffffffffffffff05000000000000000800000000000000"
    "ca5a0adf2b60425f"
)
META = Meta(page_bytes=4096, root=4, sequence=0, freelist=NO_FREELIST, end=5, txid=8)


def test_a_meta_page_has_the_bytes_that_etcd_writes() -> None:
    assert len(OF_ETCD) == META_BYTES
    assert pack_meta(META) == OF_ETCD
    assert unpack_meta(OF_ETCD) == META


@pytest.mark.parametrize("at", range(META_BYTES))
def test_a_meta_page_with_a_changed_byte_is_rejected(at: int) -> None:
    changed = bytearray(OF_ETCD)
    changed[at] ^= 0x10
    with pytest.raises(BboltError):
        unpack_meta(bytes(changed))


def test_truncated_meta_page_is_rejected() -> None:
    with pytest.raises(BboltError, match="ends after 63 of 64 bytes"):
        unpack_meta(OF_ETCD[:-1])
