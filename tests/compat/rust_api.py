"""Lists the exported Rust items and their signatures from the pages of `cargo doc`.

Rustdoc's JSON output needs a nightly compiler; the HTML is built in CI anyway."""

import html
import re

CRATES = ("switchyard_listener", "switchyard_registry")
# Everything from these headings on describes other types or other crates.
FOREIGN = r'<h2 id="(?:blanket-implementations|implementors|foreign-impls|aliased-type)"'
# Compiler details that vary between Rust versions or follow private fields.
IGNORED_TRAITS = r"\b(Freeze|UnsafeUnpin|(Ref)?UnwindSafe|StructuralPartialEq|TrivialClone) for|!\w+ for"


def interfaces(docs, crates=CRATES):
    for crate in crates:
        # The index, unlike the directory, has no leftovers from earlier builds.
        index = (docs / crate / "all.html").read_text()
        for file, kind, name in re.findall(r'<li[^>]*><a href="((?:\w+/)*(\w+)\.\w+\.html)">(.*?)</a>', index):
            path = f"{crate.removeprefix('switchyard_')}::{text(name)}"
            yield f"{path}: {kind}"
            page = (docs / crate / file).read_text()
            if is_generated(page):
                # Messages and clients follow from proto/, which tests/golden/protocols.txt guards. A server trait
                # also names Rust types, which can change while the protocol stays compatible.
                if kind != "trait":
                    continue
                page = with_exported_names(page)
            yield from (f"{path}: {line}" for line in members(kind, page))


def is_generated(page):
    source = re.search(r'<a class="src[^"]*" href="([^"]*)"', page)
    return bool(source and re.search(r"/out/[^/]+\.rs\.html", source[1]))


def with_exported_names(page):
    """Rustdoc prints the name in the source, even if that name is exported for another type. The link is exact."""
    return re.sub(r'(<a class="\w+" href="[^"]*" title="\w+ [\w:]*::(\w+)">)\w+</a>', r"\1\2</a>", page)


def members(kind, page):
    page = re.split(FOREIGN, page)[0]
    declaration = text(re.search(r'<pre class="rust item-decl">(.*?)</pre>', page, re.DOTALL)[1])
    # An exhaustive enum is listed whole, because a new variant breaks a caller's `match`.
    is_open = declaration.startswith("#[non_exhaustive]")
    is_whole = kind == "enum" and not is_open
    yield signature(declaration if is_whole else re.split(r" ?\{|\(/\* private", declaration)[0])
    # A literal names every field, so a new one breaks it, public or not. Tuple structs are listed whole above.
    if kind == "struct" and "{" in declaration and not is_open and "/* private fields */" not in declaration:
        yield literal(re.findall(r'<span id="structfield\.(\w+)"', page))
    if kind == "enum" and is_open:
        for variant in re.findall(r'<section id="variant\..*?<h3 class="code-header">(.*?)</h3>', page, re.DOTALL):
            yield f"variant {text(variant)}"
        variants = declaration.partition("{")[2]
        for attribute, variant, fields in re.findall(r"(#\[non_exhaustive] ?)?(\w+) \{([^{}]*)}", variants):
            if not attribute:
                yield f"variant {variant} " + literal(re.findall(r"(\w+): ", fields))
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


def literal(fields):
    return f"literal {{{', '.join(sorted(fields))}}}"


def text(markup):
    markup = re.sub(r"<summary.*?</summary>|ⓘ", "", markup).replace("<div", " <div")
    words = " ".join(html.unescape(re.sub(r"<[^>]*>", "", markup)).split())
    return re.sub(r",? \)", ")", words.replace("( ", "("))


def signature(declaration):
    """Drops what callers do not depend on: parameter names and the values of constants."""
    if re.match(r"(pub )?const \w+:", declaration):
        return declaration.partition(" = ")[0]
    return re.sub(r"(\(|, )(?!self\b)[a-z_]\w*: ", r"\1", declaration) if "fn " in declaration else declaration
