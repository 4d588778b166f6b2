"""A Kubernetes of one machine. It is for a process that has namespaces of its own, and ends with them."""

import json
import os
import pathlib
import secrets
import subprocess

from .checks import command, eventually, succeeds

# The documentation networks (RFC 5737).
MACHINE, PODS, SERVICES = "192.0.2.1", "198.51.100.0/24", "203.0.113.0/24"
CONTAINERD = "/run/containerd/containerd.sock"


def write(path, content):
    path = pathlib.Path(path).absolute()
    path.parent.mkdir(exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path


def daemon(*arguments):
    with open(f"{arguments[0]}.log", "w") as log:
        subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def start(plugins, images, cgroup):
    """Its files and logs go into the working directory. `images` is an archive, which has switchyard-pause:test."""
    isolate()
    kubeconfig = control_plane()
    runtime(plugins, images)
    settings = write("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{CONTAINERD}", "clusterDNS": [MACHINE], "clusterDomain": "cluster.local",
        "authentication": {"anonymous": {"enabled": True}}, "authorization": {"mode": "AlwaysAllow"},
        "resolvConf": "", "failSwapOn": False, "evictionHard": {"memory.available": "1Mi"},
        "cgroupRoot": f"/{cgroup}", "featureGates": {"KubeletInUserNamespace": True}})
    daemon("kubelet", kubeconfig, f"--config={settings}", "--hostname-override=machine", f"--node-ip={MACHINE}")
    daemon("kube-proxy", kubeconfig, "--hostname-override=machine", "--conntrack-max-per-core=0")
    # As in usual clusters, the old address of a pod is remembered for a while.
    zone = f".:53 {{\ncache 30\nkubernetes cluster.local {{\nttl 30\nkubeconfig {os.environ['KUBECONFIG']} test\n}}\n}}"
    daemon("coredns", "-conf", write("Corefile", zone))
    eventually("the kubelet", lambda: succeeds("kubectl", "wait", "--for=condition=Ready", "node/machine"))


def isolate():
    """The kubelet would change settings of the kernel, and leave files all over the machine."""
    command("sh", "-ec", f"""
        for each in /run /var/lib /var/log /usr/libexec /opt; do mount -t tmpfs none $each; done
        for each in vm kernel fs; do mount --bind -o ro /proc/sys/$each /proc/sys/$each; done
        for each in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops; do
            copy=$(mktemp -p /run); cat /proc/sys/$each >$copy; mount --bind $copy /proc/sys/$each
        done
        mount --make-rshared /
        ip link set lo up
        ip link add machine up type bridge
        ip address add {MACHINE}/24 dev machine
        ip route add {SERVICES} dev machine""")


def control_plane():
    """The option by which programs find it."""
    token = secrets.token_hex()
    command("openssl", "genrsa", "-out", "accounts.key")
    os.environ["KUBECONFIG"] = str(write("kubeconfig", {
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
    daemon("etcd", "--data-dir=/var/lib/etcd")
    daemon(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={MACHINE}",
        f"--service-cluster-ip-range={SERVICES}", "--kubelet-preferred-address-types=InternalIP",
        "--token-auth-file", write("tokens", f"{token},test,test,system:masters"), "--service-account-issuer=test",
        "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key")
    eventually("the API server", lambda: succeeds("kubectl", "get", "--raw=/readyz"))
    kubeconfig = f"--kubeconfig={os.environ['KUBECONFIG']}"
    for program in ("kube-controller-manager", "kube-scheduler"):
        daemon(program, kubeconfig, "--leader-elect=false", "--secure-port=0")
    return kubeconfig


def runtime(plugins, images):
    network = write("cni/pods.conf", {
        "cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isDefaultGateway": True,
        "ipam": {"type": "host-local", "subnet": PODS}})
    daemon("containerd", "--config", write("containerd.toml", f"""version = 2
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "switchyard-pause:test"
        restrict_oom_score_adj = true
        containerd = {{ snapshotter = "native" }}
        cni = {{ bin_dir = "{plugins}", conf_dir = "{network.parent}" }}"""))
    eventually("containerd", lambda: os.path.exists(CONTAINERD))
    command("ctr", "--namespace=k8s.io", "images", "import", "--snapshotter=native", images)


def add_volume(name):
    """As a provisioner would: empty, and root's."""
    os.mkdir(f"/var/lib/{name}")
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    command("kubectl", "create", "--filename=-", input=json.dumps({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": f"/var/lib/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}}}))
