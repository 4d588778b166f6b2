"""The Debian package, and containers in which systemd runs. They have no network but their own loopback."""

import contextlib
import os
import pathlib
import platform
import subprocess
import sys

from . import tools
from .checks import ROOT, Skip, command, eventually, succeeds

# systemd has to write to the container's own control groups, of version 1 or 2.
BOOT = """mount -o remount,bind,rw /sys/fs/cgroup/systemd || mount -o remount,bind,rw /sys/fs/cgroup
mount --make-rshared / && exec /lib/systemd/systemd"""


def base_image(scratch, *more):
    """The name of a minimal Debian with `more` packages. It is kept for the next run."""
    system = platform.freedesktop_os_release()
    if system["ID"] != "debian":
        raise Skip("this machine is no Debian")
    image = "-".join([f"switchyard-test-debian:{system['VERSION_CODENAME']}", *more])
    if not succeeds("docker", "image", "inspect", image):
        tools.from_debian("mmdebstrap")
        packages = ",".join(["--include=systemd,adduser,procps,man-db", *more])
        command("mmdebstrap", "--quiet", "--variant=apt", packages, system["VERSION_CODENAME"], f"{scratch}/root.tar")
        command("docker", "import", f"{scratch}/root.tar", image)
    return image


def build(scratch):
    tools.cargo_deb()
    tools.from_debian("dpkg-dev")
    environment = os.environ | {"SWITCHYARD_BIN": str(tools.switchyard()), "CARGO_TARGET_DIR": scratch}
    for revision in "12":
        command(ROOT / "deploy/build-deb", "--fast", "--deb-revision", revision, env=environment)


def released_package(scratch, commit, version):
    """Adds a package with the configuration and the maintainer scripts of a release, and with the current program."""
    if not succeeds("git", "-C", ROOT, "cat-file", "-e", commit):
        raise Skip(f"the history has no commit {commit}")
    tree = pathlib.Path(scratch, "released")
    command("dpkg-deb", "--raw-extract", next(pathlib.Path(scratch).glob("debian/*-1_*.deb")), tree)
    for path in ("etc/switchyard/switchyard.toml", "DEBIAN/postinst", "DEBIAN/prerm", "DEBIAN/postrm"):
        file = tree / path
        file.write_text(command("git", "-C", ROOT, "show", f"{commit}:deploy/debian/{file.name}"))
    command("sed", "-i", f"s/^Version: .*/Version: {version}/", tree / "DEBIAN/control")
    command("dpkg-deb", "--build", "--root-owner-group", "-Znone", tree, f"{scratch}/debian/released.deb")


@contextlib.contextmanager
def booted(name, image, scratch, *options):
    """A container with the packages of `build` in /packages. A failed check prints the end of its journal."""
    try:
        command(
            "docker", "run", "--detach", "--name", name, "--network=none", "--cgroupns=private",
            "--cap-add=SYS_ADMIN", "--security-opt=apparmor=unconfined", "--tmpfs=/run", "--env=container=docker",
            f"--volume={scratch}/debian:/packages:ro", *options, image, "sh", "-c", BOOT)
        eventually("systemd", lambda: succeeds("docker", "exec", name, "systemctl", "is-active", "multi-user.target"))
        yield
    except AssertionError:
        subprocess.run(["docker", "exec", name, "journalctl", "--lines=40"], stdout=sys.stderr, check=False)
        raise
    finally:
        succeeds("docker", "rm", "--force", name)
