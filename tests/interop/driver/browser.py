"""A real browser: headless Chromium, driven by its DevTools protocol over a pipe."""

import base64
import contextlib
import json
import os
import signal
import socket
import subprocess

PACKAGE = "chromium-headless-shell"


class Browser:
    def __init__(self, directory):
        ours, theirs = socket.socketpair()
        ours.settimeout(120)
        # It reads from descriptor 3 and writes to 4. Its sandbox refuses root; it sees our page alone, and no name
        # resolves.
        self.process = subprocess.Popen(
            ["sh", "-c", 'exec "$@" 3<&0 4<&0', "sh", PACKAGE, "--remote-debugging-pipe", "--no-sandbox",
             "--disable-gpu", "--disable-dev-shm-usage", "--no-proxy-server", "--hide-scrollbars",
             "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", f"--user-data-dir={directory}/browser"],
            stdin=theirs, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
        theirs.close()
        self.pipe, self.unread, self.calls, self.session, self.events = ours, b"", 0, {}, []
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        for domain in ("Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")

    def call(self, method, **params):
        self.calls += 1
        self.pipe.sendall(json.dumps({"id": self.calls, "method": method, "params": params} | self.session).encode() + b"\0")
        while (message := self.read()).get("id") != self.calls:
            self.events.append(message)
        assert "result" in message, message
        return message["result"]

    def read(self):
        while b"\0" not in self.unread:
            data = self.pipe.recv(1 << 20)
            assert data, f"{PACKAGE} has ended"
            self.unread += data
        message, _, self.unread = self.unread.partition(b"\0")
        return json.loads(message)

    def heard(self, method):
        return [event["params"] for event in self.events if event.get("method") == method]

    def value(self, expression):
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def text(self, selector="body"):
        return self.value(f"document.querySelector({selector!r})?.innerText") or ""

    def click(self, selector):
        assert self.value(f"document.querySelector({selector!r}).click(), true"), f"no {selector}"

    def type(self, selector, text):
        """In place of what is there."""
        self.value(f"document.querySelector({selector!r}).select()")
        self.call("Input.insertText", text=text)

    def screen(self, width, height, scheme):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def picture(self):
        return base64.b64decode(self.call("Page.captureScreenshot")["data"])

    def close(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
