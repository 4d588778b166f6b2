"""Lists the exported Rust items and their signatures from the pages of `cargo doc`.

Rustdoc's JSON output needs a nightly compiler; the HTML is built in CI anyway."""

import html
import re

CRATES = ("switchyard_listener", "switchyard_registry")
# Everything from these headings on describes other types or other crates.
FOREIGN = r'<h2 id="(?:blanket-implementations|implementors|foreign-impls|aliased-type)"'
# Compiler details that vary between Rust versions or follow private fields.
IGNORED_TRAITS = r"\b(Freeze|UnsafeUnpin|(Ref)?UnwindSafe|StructuralPartialEq|TrivialClone) for|!\w+ for"


def interfaces(docs):
    for crate in CRATES:
        # The index, unlike the directory, has no leftovers from earlier builds.
        index = (docs / crate / "all.html").read_text()
        for page, kind, name in re.findall(r'<li[^>]*><a href="((?:\w+/)*(\w+)\.\w+\.html)">(.*?)</a>', index):
            path = f"{crate.removeprefix('switchyard_')}::{text(name)}"
            yield f"{path}: {kind}"
            # The members of generated items follow from proto/, which tests/golden/protocols.txt guards.
            if "_api::" not in path:
                yield from (f"{path}: {line}" for line in members(kind, (docs / crate / page).read_text()))


def members(kind, page):
    page = re.split(FOREIGN, page)[0]
    declaration = text(re.search(r'<pre class="rust item-decl">(.*?)</pre>', page, re.DOTALL)[1])
    # An exhaustive enum is listed whole, because a new variant breaks a caller's `match`.
    is_open = declaration.startswith("#[non_exhaustive]")
    is_whole = kind == "enum" and not is_open
    yield signature(declaration if is_whole else re.split(r" ?\{|\(/\* private", declaration)[0])
    if kind == "enum" and is_open:
        for variant in re.findall(r'<section id="variant\..*?<h3 class="code-header">(.*?)</h3>', page, re.DOTALL):
            yield f"variant {text(variant)}"
    if kind == "trait":
        required = sorted(re.findall(r'<section id="(?:tymethod|associatedtype)\.(\w+)"', page))
        yield f"requires {', '.join(required) or 'nothing'}"
    for field in re.findall(r'<span id="structfield\..*?<code>(.*?)</code>', page, re.DOTALL):
        yield f"field {text(field)}"
    own = re.split(r'<h2 id="(?:deref-methods|trait-implementations|synthetic-implementations)', page)[0]
    for member in re.findall(r'<h4 class="code-header">(.*?)</h4>', own, re.DOTALL):
        yield signature(text(member))
    for header in map(text, re.findall(r'<h3 class="code-header">(impl.*?)</h3>', page, re.DOTALL)):
        if " for " in header and not re.search(IGNORED_TRAITS, header):
            yield header


def text(markup):
    markup = re.sub(r"<summary.*?</summary>|ⓘ", "", markup).replace("<div", " <div")
    words = " ".join(html.unescape(re.sub(r"<[^>]*>", "", markup)).split())
    return re.sub(r",? \)", ")", words.replace("( ", "("))


def signature(declaration):
    """Drops what callers do not depend on: parameter names and the values of constants."""
    if re.match(r"(pub )?const \w+:", declaration):
        return declaration.partition(" = ")[0]
    return re.sub(r"(\(|, )(?!self\b)[a-z_]\w*: ", r"\1", declaration) if "fn " in declaration else declaration
