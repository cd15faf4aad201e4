"""Encodes an AFS directory: pages of 64 slots, with a hash table in the first page."""

import struct
from collections.abc import Iterable

SLOT_BYTES, SLOTS, HASH_CHAINS, MAPPED_PAGES = 32, 64, 128, 128
FIRST_PAGE_HEADER_SLOTS, PAGE_TAG = 13, 1234

Entry = tuple[str, int, int]  # name, vnode number, uniquifier


def name_hash(name: bytes) -> int:
    value = 0
    for byte in name:
        value = (value * 173 + byte) & 0xffffffff
    return (-value if value >= 0x80000000 else value) % HASH_CHAINS


def encode(entries: Iterable[Entry]) -> bytes:
    pages, used = [bytearray(SLOTS * SLOT_BYTES)], [FIRST_PAGE_HEADER_SLOTS]
    chains = [0] * HASH_CHAINS
    for text, vnode, uniquifier in entries:
        name = text.encode()
        slots = 1 + (len(name) + 16) // SLOT_BYTES
        if used[-1] + slots > SLOTS:
            pages.append(bytearray(SLOTS * SLOT_BYTES))
            used.append(1)
        chain = name_hash(name)
        struct.pack_into(f">BBHII{len(name)}s", pages[-1], used[-1] * SLOT_BYTES,
                         1, 0, chains[chain], vnode, uniquifier, name)
        chains[chain] = (len(pages) - 1) * SLOTS + used[-1]
        used[-1] += slots
    for number, page in enumerate(pages):
        bitmap = ((1 << used[number]) - 1).to_bytes(8, "little")
        struct.pack_into(">HHB8s", page, 0, 0 if number else len(pages), PAGE_TAG, 0, bitmap)
    free = bytes(SLOTS - count for count in used).ljust(MAPPED_PAGES, bytes([SLOTS]))
    struct.pack_into(f">{MAPPED_PAGES}s{HASH_CHAINS}H", pages[0], SLOT_BYTES, free, *chains)
    return b"".join(pages)
