"""Configuration of DNS, Prosody, ejabberd and the nodes."""

import json

from .topology import (
    CLUSTER_DOMAIN,
    DELEGATES,
    EJABBERD,
    NODE_PORT,
    NODES,
    PROSODY,
    ROLES,
    S2S_NODE,
    SECRET,
    SERVERS,
    SHARED_LISTENERS,
    STRICT_PORT,
    TRUSTED_PORT,
    Route,
)


def dns():
    zones = {server.domain: server.address for server in SERVERS} | {CLUSTER_DOMAIN: NODES[S2S_NODE]}
    return [f"address=/{zone}/{address}" for zone, address in zones.items()]


def delegates(server):
    return {route.domain(role): route.namespaces(role) for route in server.routes[:2] for role in DELEGATES}


def prosody(directory, more_domains):
    """The `before` and `after` arguments of `servers.prosody`."""
    before = f"""
component_interfaces = {{ "{PROSODY.address}" }}
component_secret = "{SECRET}"
allow_unencrypted_plain_auth = true
"""
    pem = directory / f"{PROSODY.domain}.pem"
    tls = f'ssl = {{ certificate = "{pem}"; key = "{pem}"; cafile = "{directory}/ca.pem" }}'
    modules = 'modules_enabled = { "privilege", "delegation" }'
    granted = delegates(PROSODY)
    lines = [
        modules,
        "privileged_entities = {",
        *(f'["{domain}"] = {{ roster = "both"; presence = "managed_entity" }};' for domain in granted),
        "}",
        "delegations = {",
        *(f'["{name}"] = {{ jid = "{domain}" }};' for domain, names in granted.items() for name in names),
        "}",
        f'Component "rooms.{PROSODY.domain}" "muc"', "muc_room_locking = false", tls,
        f'Component "peer.{PROSODY.domain}"', tls,
    ]
    options = dict.fromkeys(DELEGATES, modules) | {"trusted": "validate_from_addresses = false"}
    for route in PROSODY.routes[:2]:
        for role in ROLES:
            lines += [f'Component "{route.domain(role)}"', options.get(role, "")]
    lines += [f'Component "{domain}"' for domain in more_domains]
    return before, "\n".join(lines)


def ejabberd():
    """The `listeners` and `after` arguments of `servers.ejabberd`."""
    service = {"ip": EJABBERD.address, "module": "ejabberd_service"}
    uplink = Route(EJABBERD, "uplink")
    listeners = [
        {"port": EJABBERD.port("peer"), "password": SECRET},
        {"port": EJABBERD.port("trusted"), "password": SECRET, "check_from": False},
        *({"port": port, "hosts": {uplink.domain(role): {"password": SECRET} for role in roles}}
          for port, roles in SHARED_LISTENERS.items()),
    ]
    granted = delegates(EJABBERD)
    namespaces = {name: {"access": domain} for domain, names in granted.items() for name in names}
    rules = {domain: {"allow": {"server": domain}} for domain in granted}
    rules["privileged"] = {"allow": "delegates"}
    after = f"""
  mod_muc: {{hosts: ["rooms.{EJABBERD.domain}"]}}
  mod_delegation: {{namespaces: {json.dumps(namespaces)}}}
  mod_privilege: {{roster: {{both: privileged}}, presence: {{managed_entity: privileged}}}}
acl: {{delegates: {{server: {json.dumps(list(granted))}}}}}
access_rules: {json.dumps(rules)}
"""
    return "".join(f"  - {json.dumps(service | listener)}\n" for listener in listeners), after


def node(name, declared):
    address = NODES[name]
    text = f"""
node = {{name = "{name}", data_dir = "{name}"}}
api = {{listen = "{address}:7381"}}
[cluster]
name = "differential"
listen = "{address}:7371"
members = {json.dumps([f"{member}={at}:7371" for member, at in NODES.items()])}
[s2s]
certfiles = ["{CLUSTER_DOMAIN}.pem"]
outgoing.tls = {{mode = "starttls_required", verify_mode = "peer", cacertfile = "ca.pem"}}
[[listen.s2s]]
port = 5269
ip_address = "{address}"
tls = {{mode = "starttls_required", verify_mode = "peer", cacertfile = "ca.pem", dialback = true}}
"""
    for port, option in {NODE_PORT: "", STRICT_PORT: "strict = true", TRUSTED_PORT: "check_from = false"}.items():
        text += f'[[listen.component]]\nport = {port}\nip_address = "{address}"\npassword = "{SECRET}"\n{option}\n'
    for server in SERVERS:
        sections = {}
        for role in ROLES:
            option = "check_from = false" if role == "trusted" else ""
            sections.setdefault((server.port(role), option), []).append(Route(server, "uplink").domain(role))
        for (port, option), domains in sections.items():
            text += f'[[uplink]]\nserver = "{server.address}:{port}"\npassword = "{SECRET}"\n'
            text += f"domains = {json.dumps(domains)}\n{option}\n"
    for domain in declared:
        text += f'[[component]]\ndomain = "{domain}"\npassword = "{SECRET}"\nserver = "{PROSODY.address}:5347"\n'
    return text
