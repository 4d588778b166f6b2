"""Addresses and payloads. A direct connection decides the expected result of each."""

from dataclasses import dataclass, field

QUERY = "<query xmlns='urn:example:query'/>"

# Both servers accept these as a local part and as a resource.
NAMES = [
    "anna", "Anna", "ＡＮＮＡ", "José", "Jose\u0301", "İpek", "Οδυσσεύς", "Дмитрий", "민준ㅋㅋ", "𠮷田", "ﾀﾛｳ", "สมชาย",
    "नमस्ते", "שלום", "می\u200cخواهم", "❤\ufe0f", "★x★", "①", "x²", "™", "ﬁn", "𝓐𝓷𝓷𝓪", "soft\xadhyphen", "a\u1806b",
    "\u3164", "#fußball%irc.test", "#5€%irc.test", "+15550100", "d\\27artagnan", "[away]|{m}^", "a" * 1023,
]
RESOURCES = [
    "민준 ㅋㅋ", "Mum ❤\ufe0f", " padded ", "two  spaces", "no\xa0break", "山田\u3000太郎", "a@b/c", "<'&\">",
    "¯\\_(ツ)_/¯",
]
# Unassigned in Unicode 3.2. Prosody accepts them; ejabberd and slixmpp do not.
NEW_NAMES = ["Anna🌻", "#🍕%irc.test", "👩\u200d💻", "👍🏽", "🇺🇦", "🫠", "₹5", "STRAẞE", "ⵣ", "א🌻ב", "\u0627\u0750"]
INVALID_NAMES = ["אa", "א1", "א🌻", "a\uf8ff", "a\u202e", "a" * 1024]


def extension(content="", attributes=""):
    return f"<x xmlns='urn:example:x' {attributes}>{content}</x>"


PAYLOADS = {
    "text": "<body>🌻 𠮷 \u202e \uf8ff \ufffd &lt;&amp;&gt; ]]&gt;\n\t.</body>",
    "controls and noncharacters": "<body>\x7f\x85\u2028\ufdd0\U0010ffff</body>",
    "CDATA": "<body><![CDATA[<b>&</b>]]></body>",
    "character references": "<body>&#x1F33B;&#00000065;</body>",
    "two languages": "<body xml:lang='de'>a</body><body xml:lang='zh-Hant-TW'>b</body>",
    "200 kB body": f"<body>{'a' * 200_000}</body>",
    "7 kB thumbnail": extension(attributes=f"uri='data:image/png;base64,{'A' * 7000}'"),
    "100 kB attribute": extension(attributes=f"a='{'A' * 100_000}'"),
    "2000 escapes in an attribute": extension(attributes=f"json='{'&quot;' * 2000}'"),
    "1000 attributes": extension(attributes=" ".join(f"a{number}=''" for number in range(1000))),
    "120 prefixes": extension(attributes=" ".join(f"xmlns:p{n}='urn:p{n}' p{n}:a=''" for n in range(120))),
    "long names": extension(f"<{'e' * 9000} {'a' * 9000}=''/>"),
    "non-ASCII names": extension("<größe 名前='a'/>"),
    "5000 children": extension("<a/>" * 5000),
    "depth 500": extension("<a>" * 500 + "</a>" * 500),
    "mixed content": extension("a<b>c</b> d"),
    "prefixed child": "<p:x xmlns:p='urn:example:p' p:a='1' a='2'><p:y/></p:x>",
    "xml attributes": extension(attributes="xml:space='preserve' xml:id='1' xml:base='a b' xml:lang='en_US'"),
    "empty namespace": extension("<y xmlns=''/>"),
    "long namespace": f"<x xmlns='urn:{'a' * 9000}'/>",
    "forwarded": "<forwarded xmlns='urn:xmpp:forward:0'><message xmlns='jabber:client' from='🌻@a/'/></forwarded>",
    "invalid delay": "<delay xmlns='urn:xmpp:delay' stamp='yesterday'/>",
    "invalid form": "<x xmlns='jabber:x:data' type='other'/>",
    **{f"namespace {name}": f"<x xmlns='{name}'/>" for name in (
        "my_app:typing", "typing", "com.example.app", "1:2", "my app", "urn:größe:🌻", "http://a/?b=%&amp;c#d#e")},
}


@dataclass
class Case:
    name: str
    kind: str = "message"
    content: str = ""
    attributes: dict = field(default_factory=dict)
    # The text before and after the domain, for an address other than the endpoint's own.
    sender: tuple | None = None
    receiver: tuple | None = None
    # The servers that must deliver it directly. This keeps a broken setup from passing the comparison.
    delivered_by: tuple = ("prosody", "ejabberd")
    # Switchyard bounces it on the way to a component, the one intended difference from a direct connection.
    ends_slixmpp: bool = False


def addresses():
    groups = [(NAMES + RESOURCES, Case.delivered_by), (NEW_NAMES, ("prosody",)), (INVALID_NAMES, ())]
    stanzas = [("message", "chat"), ("presence", None), ("iq", "get"), ("iq", "result")]
    for names, delivered_by in groups:
        forms = [("user@", f"/{name}") for name in names]
        forms += [(f"{name}@", "") for name in names if name not in RESOURCES]
        for form in forms:
            shown = "…".join(part[:20] for part in form)
            for kind, type_ in stanzas:
                common = {"kind": kind, "content": QUERY, "attributes": {"type": type_}, "delivered_by": delivered_by}
                fatal = names is NEW_NAMES and type_ == "get"
                yield Case(f"{type_ or kind} from {shown}", sender=form, ends_slixmpp=fatal, **common)
                yield Case(f"{type_ or kind} to {shown}", receiver=form, **common)


def payloads():
    for name, content in PAYLOADS.items():
        yield Case(name, content=content)
    for type_ in ("sms", "", "Chat", "normal", "headline", "groupchat"):
        yield Case(f"message type {type_!r}", content=QUERY, attributes={"type": type_})
    yield Case("unknown stanza attribute", attributes={"sent-by": "a" * 9000})
    yield Case("prefixed stanza attribute", attributes={"xmlns:p": "urn:example:p", "p:a": "1"})
    yield Case("text in a stanza", content="text")
    yield Case("two bodies", content="<body>a</body><body>b</body>")
    yield Case("priority 999", "presence", "<priority>999</priority>")
    yield Case("result with two children", "iq", QUERY * 2, {"type": "result"})
    yield Case("POSIX locale", attributes={"xml:lang": "en_US"}, delivered_by=("prosody",))
    yield Case("unknown show", "presence", "<show>online</show>", delivered_by=("prosody",))
    # The servers treat these differently for clients and components.
    for type_ in ("available", "invisible", ""):
        yield Case(f"presence type {type_!r}", "presence", attributes={"type": type_}, delivered_by=())
    for type_, children in (("get", 0), ("set", 2), ("error", 1)):
        yield Case(f"iq {type_} with {children} children", "iq", QUERY * children, {"type": type_}, delivered_by=())
    yield Case("error without a condition", content=QUERY, attributes={"type": "error"}, delivered_by=())
