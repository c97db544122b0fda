"""The settings of Sphinx."""

import inspect
import re
from typing import Any

import django
from django.conf import settings
from pygments.lexers.configs import SystemdLexer
from sphinx.application import Sphinx
from sphinx.highlighting import lexers

import namestore

project = html_title = "namestore"
release = namestore.__version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_copybutton"]

myst_enable_extensions = ["deflist"]
myst_heading_anchors = 4  # the same anchors as on GitHub
highlight_language = "text"
lexers["service"] = SystemdLexer()  # linked files are highlighted by their endings
smartquotes_action = "D"  # only dashes; quotes often enclose values that readers copy

default_role = "py:obj"  # a name in backticks links to its description, if it has one
autodoc_member_order = "bysource"
add_module_names = False
python_use_unqualified_type_names = True
maximum_signature_line_length = 80
toc_object_entries_show_parents = "hide"
napoleon_use_ivar = True
napoleon_use_rtype = False

html_theme = "furo"
html_static_path = ["static"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_use_index = False
html_domain_indices = False
copybutton_exclude = ".gp, .go"  # prompts and output


def _convert(_app: Sphinx, _kind: str, _name: str, *arguments: Any) -> None:
    """Marks the indented paragraphs of a docstring as code, and links the errors in it."""
    lines: list[str] = arguments[-1]
    text = re.sub(r"(?m)^\S.*\n\n(?= {4})", r"\g<0>::\n\n", "\n".join(lines))
    errors = "|".join(name for name in vars(namestore.errors) if name[0].isupper())
    lines[:] = re.sub(f"`({errors})`", r"`~namestore.errors.\1`", text).split("\n")


def _is_internal(_app: Sphinx, _kind: str, _name: str, member: Any, *_: Any) -> bool | None:
    """Hides the methods of Django's fields, and the text that Python gives the fields of tuples."""
    function = getattr(member, "fget", member)
    if inspect.isfunction(function) and function.__module__ == "namestore.contrib.django.fields":
        return True
    return True if (member.__doc__ or "").startswith("Alias for field") else None


def _mend_signature(*arguments: Any) -> tuple[str | None, str | None]:
    """Sphinx cannot parse the default that dataclasses show for a field with a factory."""
    signature, returned = arguments[-2:]
    return signature and signature.replace("<factory>", "..."), returned


def setup(app: Sphinx) -> None:
    """Sphinx calls this once."""
    # The authentication backend can be imported only in a project.
    settings.configure(INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"])
    django.setup()
    app.connect("autodoc-process-docstring", _convert, priority=400)  # before napoleon
    app.connect("autodoc-skip-member", _is_internal)
    app.connect("autodoc-process-signature", _mend_signature)
