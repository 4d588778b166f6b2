"""What Debian's PostgreSQL package provides on a machine, without systemd."""

from driver.machines import Machine

DEBIAN = ["postgresql", "pgloader", "ssl-cert"]
# The machine needs its own copy of each.
PATHS = ("/etc/postgresql", "/var/lib/postgresql", "/var/log/postgresql", "/run", "/dev/shm")


def install(machine: Machine) -> None:
    machine.run("install", "--directory", "--owner=postgres", "/run/postgresql", "/dev/shm")
    machine.run("sh", "-c", "pg_createcluster $(ls /usr/lib/postgresql | tail -n 1) main -- --no-sync")
    control(machine, "start")


def control(machine: Machine, verb: str) -> None:
    machine.run("sh", "-c", f"pg_ctlcluster $(ls /etc/postgresql) main {verb}")
