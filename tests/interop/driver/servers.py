"""Prosody and ejabberd with a user each, DNS for all of them, and an authority: on loopback addresses of a network
namespace that belongs to the run."""

import os
import pathlib
import signal
import subprocess
import time

PASSWORD = "open sesame"
STARTS_SECONDS = 120
DNS = "192.0.2.53"

PROSODY = """
pidfile = "{dir}/prosody.pid"
run_as_root = true
certificates = "{dir}"
data_path = "{dir}/data"
log = {{ info = "{dir}/prosody.log" }}
plugin_paths = {{ "{dir}" }}
modules_enabled = {{ "roster", "saslauth", "tls", "dialback", "disco", "ping", "smacks" }}
authentication = "internal_hashed"
interfaces = {{ "{address}" }}
unbound = {{ trustfile = "/dev/null" }}
c2s_require_encryption = false
s2s_require_encryption = true
s2s_secure_auth = {secure}
ssl = {{ cafile = "{dir}/ca.pem" }}
VirtualHost "{domain}"
    ssl = {{ certificate = "{dir}/{domain}.pem"; key = "{dir}/{domain}.pem"; cafile = "{dir}/ca.pem" }}
"""

EJABBERD = """
hosts: ["{domain}"]
loglevel: info
ca_file: "{dir}/ca.pem"
certfiles: ["{dir}/{domain}.pem"]
s2s_use_starttls: required
auth_password_format: scram
listen:
  - {{port: 5222, ip: "{address}", module: ejabberd_c2s, access: all, starttls: true}}
  - {{port: 5269, ip: "{address}", module: ejabberd_s2s_in, max_stanza_size: 524288}}
modules:
  mod_disco: {{}}
  mod_ping: {{}}
  mod_roster: {{}}
  mod_s2s_dialback: {{}}
"""


def run(*command, **more):
    done = subprocess.run(
        list(map(str, command)), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **more)
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(map(str, command))}: {done.stdout.decode(errors='replace')[-2000:]}")
    return done.stdout.decode(errors="replace")


class Authority:
    """Issues certificates that are good for servers alone."""

    def __init__(self, directory):
        self.directory = directory
        self.openssl = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
                        "-nodes", "-days", "365"]
        run(*self.openssl, "-subj", "/CN=Test authority", "-keyout", directory / "ca.key", "-out", directory / "ca.pem")

    def issue(self, domain, *names, is_own=False):
        """DOMAIN.pem holds the certificate and its key."""
        pem, key = self.directory / f"{domain}.pem", self.directory / f"{domain}.key"
        names = ",".join(f"DNS:{name}" for name in names or [domain])
        issuer = [] if is_own else ["-CA", self.directory / "ca.pem", "-CAkey", self.directory / "ca.key"]
        run(*self.openssl, "-subj", f"/CN={domain}", "-addext", f"subjectAltName={names}",
            "-addext", "extendedKeyUsage=serverAuth", "-addext", "basicConstraints=critical,CA:FALSE",
            "-keyout", key, "-out", pem, *issuer)
        pem.write_text(pem.read_text() + key.read_text())
        pem.chmod(0o644)
        return pem


class Program:
    """Something that runs until it is stopped."""

    def __init__(self, name, command, log, **more):
        self.name, self.log = name, log
        with log.open("ab") as output:
            self.process = subprocess.Popen(
                list(map(str, command)), stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                **{"start_new_session": True} | more)

    def stop(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGTERM)
            try:
                self.process.wait(timeout=20)
            except subprocess.TimeoutExpired:
                os.killpg(self.process.pid, signal.SIGKILL)
                self.process.wait()


def wait_for_port(address, port, program):
    import socket
    deadline = time.monotonic() + STARTS_SECONDS
    while True:
        with socket.socket() as probe:
            if probe.connect_ex((address, port)) == 0:
                return
        if program.process.poll() is not None or time.monotonic() > deadline:
            raise SystemExit(f"{program.name} does not listen on {address}:{port}:\n{tail(program.log)}")
        time.sleep(0.1)


def wait_until_free(address, port):
    import socket
    deadline = time.monotonic() + STARTS_SECONDS
    while time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex((address, port)) != 0:
                return
        time.sleep(0.1)
    raise SystemExit(f"{address}:{port} is still in use")


def tail(log, lines=40):
    return "\n".join(log.read_text(errors="replace").splitlines()[-lines:]) if log.exists() else "(no log)"


def dns(directory, records):
    """`records`: lines of dnsmasq. Every other name under .example does not exist."""
    # libunbound, by which Prosody asks, asks nobody at a loopback address.
    run("ip", "address", "add", f"{DNS}/32", "dev", "lo")
    resolv = directory / "resolv.conf"
    resolv.write_text(f"nameserver {DNS}\noptions timeout:2 attempts:2\n")
    run("mount", "--bind", resolv, "/etc/resolv.conf")
    config = directory / "dnsmasq.conf"
    config.write_text("\n".join([
        "port=53", "no-resolv", "no-hosts", f"listen-address={DNS}", "bind-interfaces", "local=/example/",
        "user=root", *records]) + "\n")
    program = Program("dnsmasq", ["dnsmasq", "--keep-in-foreground", f"--conf-file={config}"], directory / "dns.log")
    wait_for_port(DNS, 53, program)
    return program


def prosody(directory, domain, address, secure=True, before="", after=""):
    """`before`: more options for all of it; `after`: for the users' host, and what follows it."""
    config = directory / "prosody.cfg.lua"
    text = PROSODY.format(dir=directory, domain=domain, address=address, secure=str(secure).lower())
    config.write_text(before + text + after)
    (directory / "data").mkdir(exist_ok=True)
    run("prosodyctl", "--config", config, "register", "romeo", domain, PASSWORD)
    program = Program("Prosody", ["prosody", "--config", config, "-F"], directory / "prosody.out")
    program.log = directory / "prosody.log"
    wait_for_port(address, 5269, program)
    return program


def ejabberd(directory, domain, address, listeners="", after=""):
    """`after`: more modules, then more top-level options. The s2s size limit is that of Debian's configuration."""
    home = directory / "ejabberd"
    for folder in (home, home / "logs", home / "spool"):
        folder.mkdir(exist_ok=True)
    text = EJABBERD.format(dir=directory, domain=domain, address=address)
    (home / "ejabberd.yml").write_text(text.replace("\nmodules:\n", f"\n{listeners}modules:\n") + after)
    (home / "ejabberdctl.cfg").write_text("ERL_EPMD_ADDRESS=127.0.0.1\n")
    (home / "inetrc").write_text("{lookup,[file,native]}.\n")
    run("chown", "-R", "ejabberd", home)
    control = ["ejabberdctl", "--config-dir", home, "--logs", home / "logs", "--spool", home / "spool",
               "--node", f"ejabberd{os.getpid()}@localhost"]
    # Where Erlang leaves a file if it is ended while it starts.
    program = Program("ejabberd", [*control, "foreground"], home / "out.log", cwd=home)
    program.log = home / "logs" / "ejabberd.log"
    wait_for_port(address, 5269, program)
    run(*control, "register", "juliet", domain, PASSWORD, cwd=home)
    return program
