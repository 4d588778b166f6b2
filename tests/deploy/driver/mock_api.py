"""As much of the Kubernetes API as Helm needs to render a chart with `lookup`. It only reads."""

import contextlib
import http.server
import json
import os
import threading
import urllib.parse

KINDS = {
    "v1": {"secrets": "Secret", "configmaps": "ConfigMap", "pods": "Pod", "services": "Service"},
    "apps/v1": {"statefulsets": "StatefulSet"},
    "policy/v1": {"poddisruptionbudgets": "PodDisruptionBudget"},
    "networking.k8s.io/v1": {"networkpolicies": "NetworkPolicy"},
    "monitoring.coreos.com/v1": {"servicemonitors": "ServiceMonitor"},
}
# The options by which `helm template` asks this server.
CONNECTED = ("--dry-run=server", "--disable-openapi-validation")
# What the namespace holds, by lower-case kind and name.
live = {}


def discovery(kubernetes):
    major, minor = kubernetes.split(".")
    groups = [{"name": it.split("/")[0], "versions": [{"groupVersion": it, "version": "v1"}]}
              for it in KINDS if "/" in it]
    found = {"/version": {"major": major, "minor": minor, "gitVersion": f"v{kubernetes}.0"},
             "/api": {"kind": "APIVersions", "versions": ["v1"]},
             "/apis": {"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}}
    for version, kinds in KINDS.items():
        found[f"/apis/{version}" if "/" in version else "/api/v1"] = {
            "kind": "APIResourceList", "groupVersion": version, "resources": [
                {"name": name, "kind": kind, "namespaced": True, "verbs": ["get", "list"]}
                for name, kind in kinds.items()]}
    return found


def stored(path):
    _, plural, name, *_ = *path.partition("/namespaces/")[2].split("/"), "", ""
    for version, kinds in KINDS.items():
        if kind := kinds.get(plural):
            if name:
                return live.get((kind.lower(), name))
            items = [it for it in live.values() if it["kind"] == kind]
            return {"apiVersion": version, "kind": f"{kind}List", "items": items}
    return None


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path = urllib.parse.urlsplit(self.path).path
        found = self.server.discovery.get(path) or stored(path)
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        missing = {"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404}
        self.wfile.write(json.dumps(found or missing).encode())

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(kubernetes, scratch):
    """Makes this the cluster of all later Helm commands."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.discovery = discovery(kubernetes)
        config = scratch / "kubeconfig"
        config.touch(0o600)
        config.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "mock",
            "clusters": [{"name": "mock", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "contexts": [{"name": "mock", "context": {"cluster": "mock"}}]}))
        os.environ.update(KUBECONFIG=str(config), KUBECACHEDIR=str(scratch / "cache"))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@contextlib.contextmanager
def installed(objects):
    """The namespace holds the rendered `objects`, with Helm's marks of ownership."""
    for key, each in objects.items():
        live[key] = json.loads(json.dumps(each))
        metadata = live[key]["metadata"]
        metadata["annotations"] = (metadata.get("annotations") or {}) | {
            "meta.helm.sh/release-name": metadata["labels"]["app.kubernetes.io/instance"],
            "meta.helm.sh/release-namespace": metadata["namespace"]}
    try:
        yield
    finally:
        live.clear()
