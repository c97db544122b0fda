"""Which characters count as letters for the settings `require_letter` and `living_letters_only`.

Phonetic and obsolete letters come from Identifier_Type (UTS #39, 3.1). Its types for rare letters
and minority scripts are not used, because people have such names.
"""

import re
import unicodedata
from functools import cache

from namestore.server.policy.confusables import packaged_table

_UNUSED_TYPES = {"Technical", "Obsolete", "Deprecated"}
_TYPE_LINE = re.compile(r"^([0-9A-F]+)(?:\.\.([0-9A-F]+))? *; ([\w ]+?) *#", re.MULTILINE)

# Letters and marks of these types that a living spelling uses all the same.
_LIVING = re.compile(
    "["
    "\u01c0-\u01c3\u0298"  # the clicks of Khoekhoe and its neighbours
    "\u0251\u0260\u0264\u0266\u026a\u0275\u027d\u0283\u028a-\u028c\u02ee"  # Ewe, Dan, Kabiye, ...
    "\u0329\u1dc4-\u1dc7"  # the line below of Yoruba; the tones of Basaa
    "\u026b\u026c\u0294\u0295\u02c0\u02d0\u2c65\u2c66"  # Dene, Salish, Caddo, Saanich
    "\u0180"  # Jarai, Rade
    "\u02be\u02bf"  # hamza and ayin in Latin letters
    "\u068e"  # Burushaski
    "\u10f1\u10f2\u10f4\u10f6"  # Svan, Laz
    "\u17ce\u17cf"  # Khmer
    "\ua9e0-\ua9e6"  # Shan
    "\u31f0-\u31ff"  # Ainu
    "]"
)
# Phonetic and medieval letters to which Unicode 16 does not give these types.
_ALSO_UNUSED = (
    (0x0221, 0x0221),
    (0x0237, 0x0239),
    (0x02EC, 0x02EC),
    (0x037B, 0x037D),
    (0x03FC, 0x03FC),
    (0xA717, 0xA71F),
    (0xA788, 0xA788),
    (0xA78F, 0xA78F),
    (0xA7C0, 0xA7C1),
    (0xA7C7, 0xA7CA),
    (0xA7D0, 0xA7D9),
    (0x10780, 0x10780),
    (0x1DF00, 0x1DF1E),
)


def has_letter(text: str) -> bool:
    """Whether the text has a letter. Modifier letters do not count: most look like punctuation."""
    if text.isascii() and text.islower():  # the usual name; `islower` needs at least one letter
        return True
    return any(char.isalpha() and unicodedata.category(char) != "Lm" for char in text)


@cache
def unused_letters() -> frozenset[str]:
    """Returns the phonetic and obsolete letters and marks that no living spelling uses.

    Raises:
        InvariantViolation: The packaged file is not the one this version was tested with.
    """
    runs = list(_ALSO_UNUSED)
    for first, last, types in _TYPE_LINE.findall(packaged_table("IdentifierType.txt")):
        named = set(types.split()) - {"Not_XID"}
        if named and named <= _UNUSED_TYPES:
            runs.append((int(first, 16), int(last or first, 16)))
    chars = (chr(code) for first, last in runs for code in range(first, last + 1))
    return frozenset(
        char
        for char in chars
        if unicodedata.category(char)[0] in "LM" and not _LIVING.match(char.lower())
    )
