"""The policies and the names from which a new golden file of forms and keys is written.

The file has its own copy of both, so a change here does not affect the files that exist. Use only
characters of Unicode 14, which the oldest supported Python knows.
"""

from dataclasses import replace

from namestore.policy import PRESETS, Policy, Profile

_USERNAME = PRESETS["username"]
_WORDS = "[:alpha:][:digit:] '-"

POLICIES = {
    **{f"profile {profile}": Policy(profile=profile) for profile in Profile},
    **{f"preset {name}": policy for name, policy in PRESETS.items()},
    "look-alikes of exact names": Policy(profile=Profile.EXACT, look_alikes=True),
    "squeezed": Policy(profile=Profile.USERNAME, squeeze=True),
    "squeezed look-alikes": replace(_USERNAME, squeeze=True),
    "spaces": replace(_USERNAME, characters=_WORDS),
    "squeezed spaces": replace(_USERNAME, characters=_WORDS, squeeze=True),
    "scoped": replace(PRESETS["slug"], scoped=True, look_alikes=True, exclusion_group="paths"),
    "group": replace(_USERNAME, exclusion_group="logins"),
    "mail providers": Policy(
        profile=Profile.EMAIL,
        email_tag_domains=("example.org",),
        email_dotless_domains=("example.org",),
        email_any_dots_domains=("example.net",),
        email_domain_aliases=("example.com=example.org",),
        exclusion_group="logins",
    ),
}

_ASCII = [f"x{chr(code)}y" for code in range(0x20, 0x7F)]
# Latin-1 and Latin Extended-A, in groups that are short enough for every policy.
_ACCENTS = [
    "".join(filter(str.isalpha, map(chr, range(first, first + 8))))
    for first in range(0xC0, 0x180, 8)
]

_BY_RULE = {
    "look-alikes in ASCII": "paypal9 paypa19 PayPaI bob2000 bob2OOO modern rnodern vvill cloud",
    "capitals": "ADMlN ADM1N TEAM11 AIice ILL III0 McIntosh",
    "punctuation": "a.b_c-d .hidden -dash o'neil o\u2019neil \u2018ann hello-world a--b",
    "composition": "Jose\u0301 Jos\u00e9 A\u030angstro\u0308m \u212bngstr\u00f6m Nguy\u1ec5n",
    "case folding": "Wei\u00df WEISS STRA\u1e9eE \ufb01ne \u01c5ep \u017fet",
    "width": "\uff21\uff4c\uff49\uff43\uff45\uff11 o\uff07neil \uff71\uff72\uff73 "
    "\uff76\uff9e\uff7d",
    "hidden marks": "ali\u0307ce al\u0307ce a\u0301\u0301b ja\u0334ne a\u200bb a\u00adb a\ufe0fb",
    "Turkish": "\u0130stanbul \u0131\u015f\u0131k ISPARTA",
    "Catalan": "col\u00b7legi co\u0140legi CO\u013fLEGI",
    "Greek": "\u039f\u0394\u03a5\u03a3\u03a3\u0395\u0391\u03a3 \u0391\u039d\u039d\u0391 "
    "\u03bd\u03af\u03ba\u03bf\u03c2 \u1fb3\u03b4\u03b7\u03c2",
    "Cyrillic": "\u0440\u0430\u0443\u0440\u0430\u04cf \u0422\u0415\u0410\u041c "
    "\u0410\u0433\u043e\u043f \u0401\u0436\u0438\u043a \u042b\u044b\u0439 p\u0430ypal",
    "Armenian and Georgian": "\u0535\u0580\u0587\u0561\u0576 \u10dc\u10d8\u10dc\u10dd "
    "\u1c9c\u1c98\u1c9c\u1c9d",
    "Hebrew": "\u05d2'\u05d5\u05e8\u05d2' \u05e6\u05d4\u05f4\u05dc "
    "\u05e9\u05b8\u05c1\u05dc\u05d5\u05b9\u05dd \u05f0\u05d9\u05df",
    "Arabic": "\u0645\u062d\u0645\u062f \u0639\u0644\u064a \u0639\u0644\u06cc\u06f1\u06f2 "
    "\u0623\u062d\u0645\u062f\u0661\u0665 \u0645\u06cc\u200c\u0631\u0648\u0645 "
    "\u0631\u0636\u0627\u200c\u067e\u0648\u0631 \u0645\u0640\u062d\u0645\u062f",
    "African Arabic": "\u08bb\u0627\u0644 \u0627\u0644\u08bb \u08bc\u064e\u0644\u0645 "
    "\u0628\u08bd\u062a \u0628\u08bd\u0621",
    "India": "\u0930\u093e\u0939\u0941\u0932\u0967\u0966 \u0958\u0932\u092e \u0905\u093e\u092e "
    "\u0915\u094d\u200d\u0937\u093e \u09b0\u200d\u09cd\u09af\u09be\u09ac "
    "\u0cb0\u200d\u0ccd\u0caf\u0cbe \u0b95\u0bca\u0b9f\u0bbf \u0d05\u0d35\u0d7b "
    "\u0d05\u0d35\u0d28\u0d4d\u200d \u0dc1\u0dca\u200d\u0dbb\u0dd3",
    "Thai and Lao": "\u0e19\u0e49\u0e33 \u0e19\u0e4d\u0e49\u0e32 \u0e41\u0e21\u0e27 "
    "\u0e40\u0e40\u0e21\u0e27 \u0e99\u0ec9\u0eb3 \u0edc\u0eb2\u0edd\u0eb2",
    "Khmer": "\u179f\u17d2\u179a\u17d2\u178f\u17b8 \u179f\u17d2\u178f\u17d2\u179a\u17b8 "
    "\u1780\u17be\u178f \u1780\u17b8\u17c1\u178f \u1780\u17c4\u17c7",
    "Tibetan": "\u0f56\u0f7c\u0f51\u0f0b \u0f56\u0f7c\u0f51\u0f0c\u0f61\u0f72\u0f42",
    "Myanmar and Ethiopic": "\u1019\u103c\u1014\u103a\u1019\u102c\u1040 \u1230\u120b\u121d",
    "caseless capitals": "\ua4d4\ua4f0\ua4ee\ua4df \ua4d0\ua4f3\ua4d0 \u13aa\u13a0\u13b7 "
    "\uab7a\uab70\uab87",
    "Chinese and Japanese": "\u738b\u5c0f\u660e \u4e8c\u3007\u4e00 \u529b\u53e3\u5de5 "
    "\u30ab\u30ed\u30a8 \u30b8\u30e7\u30f3\u30fb\u30b9\u30fc \u304b\u3099\u3078 \uf900abc",
    "Korean": "\uae40\ubbfc\uc900 \u1100\u1175\u11b7\u1106\u1175\u11ab \u3131\u3134\u3137",
    "symbols": "\U0001d41a\U0001d41b\U0001d41c \U0001f600smile x\u00b2y \u2163th",
    "scopes": "17/Hello-W0rld Ann/Caf\u00e9 Jose\u0301/a/b /post scope/",
    "addresses": "Ann@Example.ORG a.n.n+tag@example.org a.nn+x@example.com a..nn.@example.net "
    "ann+tag@example.edu ann@xn--bcher-kva.example Ann@B\u00dcCHER.example ann@fa\u00df.example "
    "Jos\u00e9@example.org ann@example\u3002org \uff41nn@\uff45xample.org",
}
_WITH_SPACES = ["Ann Lee", " Ann  Lee ", "Ann\u00a0Lee", "Ann\u200aLee", "\u738b\u3000\u660e", "  "]

NAMES = [*_ASCII, *_ACCENTS, *" ".join(_BY_RULE.values()).split(" "), *_WITH_SPACES]
