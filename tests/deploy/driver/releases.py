"""Checks what the chart does to the credentials and the admission of new and existing releases."""

import shutil

from . import manual, mock_api
from .checks import ROOT, command, ok
from .values import CHART, IMMUTABLE, NAME, config, image, mounted_secrets, options, pod, refused

IRC = {"components.declared": [{"domain": "irc.example.org", "existingSecret": "irc"}]}
CERTIFICATES = "--set=cluster.auth=certificates"
OFFLINE = ()


def secrets(objects):
    return {name.removeprefix(NAME): each["data"] for (kind, name), each in objects.items() if kind == "secret"}


def admits_undeclared(objects):
    return any("password_file" in listener for listener in config(objects)["listen"]["component"])


def guide_values():
    """The file of the installation page, with the entry that the container guide appends."""
    return "".join(manual.sample("Kubernetes", "yaml", page) for page in (manual.INSTALLATION, manual.CONTAINERS))


def check_shared_secret(objects_of):
    for values in (
        IRC,
        IRC | {"components.existingSecret": "mine"},
        {"s2s.enabled": True, "s2s.existingSecret": "public"},
        {"extraConfig": '[[ component ]]\ndomain = "irc.example.org"\npassword_env = "IRC"'},
        {"extraConfig": "[s2s.outgoing]\nport = 5269"},
        {"components.extraConfig": "[[listen.s2s]]\nport = 5269"},
    ):
        objects = objects_of(*options(values))
        assert not admits_undeclared(objects) and "-components" not in secrets(objects), values
    for values in ({}, {"extraConfig": "# [s2s]\n[registry]"}, IRC | {"components.sharedSecret": True}):
        assert admits_undeclared(objects_of(*options(values))), values
    ok("beside a declared component or federation, only an explicit sharedSecret admits undeclared names")


def check_tls_listener(objects_of):
    rules = 'access = "teams"\nproxy_protocol = true\n s2s=false # no\n[listen.component.passwords]\nstrict = "x"'
    values = IRC | {"components.sharedSecret": True, "components.extraConfig": rules}
    encrypted, _ = config(objects_of(*options(values)))["listen"]["component"]
    assert encrypted == {"port": 8887, "access": "teams", "s2s": False,
                         "tls": {"cluster_certificate": True, "verify_mode": "none"}}, encrypted
    ok("the TLS listener has the rules of the plain one, and none of its secrets")


def check_without_cluster():
    shared, cluster = {"components.existingSecret": "mine"}, {"cluster.secretNames": ["mine"]}
    for values, missing in (
        ({}, "components.existingSecret"),
        (cluster, "components.existingSecret"),
        (shared, "cluster.secretNames"),
        (shared | {"cluster.auth": "certificates"}, "cluster.existingSecret"),
        (shared | cluster | {"cluster.auth": "both"}, "cluster.existingSecret"),
        ({"skipUpgradeChecks": True}, "components.existingSecret"),
    ):
        refused(values, f"Name your Secrets in {missing}", OFFLINE)
    for values in (shared | cluster, shared | {"cluster.existingSecret": "mine"}, IRC | cluster):
        render = ("helm", "template", CHART, "--kube-version=1.34.0", *options(values))
        first, second = command(*render), command(*render)
        assert first == second and "kind: Secret" not in first, values
    ok("without a cluster, the chart names the values to set, and then renders the same each time")


def check_kubernetes_version():
    values, old = IRC | {"cluster.existingSecret": "mine"}, "--kube-version=1.33.5-gke.1"
    refused(values, "needs Kubernetes 1.34", [old])
    for way in (["--kube-version=1.34.0-gke.1"], [old, "--is-upgrade"], [old, "--set=skipUpgradeChecks=true"]):
        command("helm", "template", CHART, *way, *options(values))
    ok("before Kubernetes 1.34, a new installation is refused and an upgrade is not")


def check_kept_credentials(objects_of):
    for auth, named in (("certificates", f"cluster.existingSecret={NAME}-peers"),
                        ("secret", f"cluster.secretNames={{{NAME}-cluster}}")):
        before = objects_of(f"--set=cluster.auth={auth}")
        with mock_api.installed(before):
            assert objects_of() == before, auth
            declared = objects_of("--set=skipUpgradeChecks=true", *options(IRC))
            assert secrets(declared) == secrets(before) and "-components" not in mounted_secrets(declared), auth
            adopted = objects_of(f"--set={named},components.existingSecret={NAME}-components")
            assert secrets(adopted) == secrets(before), auth
            assert "-components" not in secrets(objects_of("--set=components.sharedSecret=false")), auth
    ok("an upgrade keeps the kind and the contents of the generated credentials, also if the values now name them")


def check_reused_values(objects_of, scratch):
    """`helm upgrade --reuse-values` renders the new templates with the old chart's defaults."""
    version = command(ROOT / "deploy/version").strip()
    chart = shutil.copytree(CHART, scratch / "reused")
    before = objects_of(CERTIFICATES)
    with mock_api.installed(before):
        for values in sorted((ROOT / "tests/deploy/released-values").iterdir()):
            shutil.copy(values, chart / "values.yaml")
            objects = objects_of(chart=chart)
            assert objects.keys() == before.keys() and pod(objects) == pod(before), values
            assert secrets(objects) == secrets(before), values
            assert IMMUTABLE.items() <= objects["statefulset", NAME]["spec"].items(), values
            assert image(objects) == f"switchyard:{version}"
            enabled = objects_of("--set=serviceMonitor.enabled=true,networkPolicy.enabled=true", chart=chart)
            assert enabled.keys() - objects.keys() == {("servicemonitor", NAME), ("networkpolicy", NAME)}
    ok("the values of each release select the new image, and change no immutable field or credential")


def check(objects_of, scratch):
    check_shared_secret(objects_of)
    check_tls_listener(objects_of)
    check_without_cluster()
    check_kubernetes_version()
    check_kept_credentials(objects_of)
    check_reused_values(objects_of, scratch)
