"""Lists the exported Rust items and their signatures from the pages of `cargo doc`.

Rustdoc's JSON output needs a nightly compiler; the HTML is built in CI anyway."""

import html
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

CRATES = ("switchyard_listener", "switchyard_registry")
# Everything from these headings on describes other types or other crates.
FOREIGN = r'<h2 id="(?:blanket-implementations|implementors|foreign-impls|aliased-type)"'
# The default of a type parameter.
DEFAULT = r" = \w+"
# Compiler details that vary between Rust versions or follow private fields.
IGNORED_TRAITS = r"\b(Freeze|UnsafeUnpin|(Ref)?UnwindSafe|StructuralPartialEq|TrivialClone) for|!\w+ for"


def items(docs: Path, crates: Iterable[str]) -> Iterator[tuple[str, str, str]]:
    """The path, the kind and the page of each item. Rustdoc omits `#[doc(hidden)]` modules, such as `internal`."""
    for crate in crates:
        # The index, unlike the directory, has no leftovers from earlier builds.
        index = (docs / crate / "all.html").read_text()
        for file, kind, name in re.findall(r'<li[^>]*><a href="((?:\w+/)*(\w+)\.\w+\.html)">(.*?)</a>', index):
            yield f"{crate.removeprefix('switchyard_')}::{text(name)}", kind, (docs / crate / file).read_text()


def missing(released: set[str], docs: Path, crates: Iterable[str] = CRATES) -> set[str]:
    """The released lines that hold neither as written nor with renamed items under their current names."""
    current, aliases = set(interfaces(docs, crates)), renamed(docs, crates)

    def updated(line: str) -> str:
        path, _, member = line.partition(": ")
        crate = path.split("::")[0]
        names = {last(old): last(new) for old, new in aliases.items() if old.startswith(f"{crate}::")}
        member = re.sub(r"\w+", lambda word: names.get(word[0], word[0]), member)
        return f"{aliases.get(path, path)}: {member}"

    return {line for line in released - current if updated(line) not in current}


def renamed(docs: Path, crates: Iterable[str]) -> dict[str, str]:
    """For each path that is an alias, the other path of its item. An alias must work wherever the item does."""
    pages = {path: (kind, page) for path, kind, page in items(docs, crates)}
    aliases = {}
    for path, (kind, page) in pages.items():
        module = path.removesuffix(last(path))
        if kind == "type":
            alias = re.fullmatch(r"pub type \w+(<.*?>)? = (\w+)(<.*>)?;", declaration_in(page))
            if not alias or re.sub(DEFAULT, "", alias[1] or "") != (alias[3] or "") or module + alias[2] not in pages:
                continue
            target = declaration_in(pages[module + alias[2]][1])
            if re.findall(DEFAULT, alias[1] or "") != re.findall(DEFAULT, re.split(r"[{(]", target)[0]):
                continue
            # A type alias has no constructor function, and `use Alias::*` imports no variants.
            if re.match(r"(#\[\w+] ?)?pub struct [^(;]*(\{|\(/\* private)", target):
                aliases[path] = module + alias[2]
        elif kind in ("struct", "enum", "trait") and source(page) and not is_generated(page):
            # `pub use New as Old` gets a page of its own, with the source of `New`.
            for other, (other_kind, other_page) in pages.items():
                if other == module + last(other) != path and (other_kind, source(other_page)) == (kind, source(page)):
                    aliases[path] = other
    return aliases


def last(path: str) -> str:
    return path.rpartition("::")[2]


def source(page: str) -> str:
    link = re.search(r'<a class="src[^"]*" href="([^"]*)"', page)
    return link[1] if link else ""


def declaration_in(page: str) -> str:
    found = re.search(r'<pre class="rust item-decl">(.*?)</pre>', page, re.DOTALL)
    return text(found[1]) if found else ""


def interfaces(docs, crates=CRATES):
    for path, kind, page in items(docs, crates):
        yield f"{path}: {kind}"
        if is_generated(page):
            # Messages and clients follow from proto/, which tests/golden/protocols.txt guards. A server trait
            # also names Rust types, which can change while the protocol stays compatible.
            if kind != "trait":
                continue
            page = with_exported_names(page)
        yield from (f"{path}: {line}" for line in members(kind, page))


def is_generated(page):
    return bool(re.search(r"/out/[^/]+\.rs\.html", source(page)))


def with_exported_names(page):
    """Rustdoc prints the name in the source, even if that name is exported for another type. The link is exact."""
    return re.sub(r'(<a class="\w+" href="[^"]*" title="\w+ [\w:]*::(\w+)">)\w+</a>', r"\1\2</a>", page)


def members(kind, page):
    page = re.split(FOREIGN, page)[0]
    declaration = declaration_in(page)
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
