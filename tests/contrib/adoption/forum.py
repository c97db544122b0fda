"""Invents the users of an old forum with two regions, whose only rule was a unique index."""

from itertools import islice, product

# What the preset `username` refuses: spaces, symbols, mixed scripts, the start and the length.
_ODD = ("{} the Great", "Dr {}", "{}+1", "{}\u0416", "-{}-", "{}-and-a-very-long-tale-of-a-name")


def forum(count: int) -> tuple[list[str], list[str]]:
    """Returns about `count` names for each region, oldest first."""
    syllables = map("".join, product("bdgkpstz", "aeu"))
    words = map("".join, product(syllables, repeat=3))
    eu, us = ["zq", "admin", "407711", "modem"], ["x", "support", "Admin", "rnodem"]
    for names in (eu, us):
        for place, word in enumerate(islice(words, count)):
            names.append(word if place % 2 else _ODD[place // 2 % len(_ODD)].format(word))
    early = eu[4:16]
    eu += [name.upper() for name in early[:4]]  # another spelling in the same region
    us += [name.title() for name in early[2:8]]  # in the other region
    us += early[8:]  # the same spelling
    return eu, us
