#!/usr/bin/env python3
"""Follows the component table from node to node, and prints each change once. docs/guides/api.md explains the rules.

    python3 -m venv .venv && .venv/bin/pip install grpcio grpcio-tools
    .venv/bin/python docs/examples/watch.py 127.0.0.1:7381 127.0.0.1:7382 127.0.0.1:7383

SWITCHYARD_TOKEN is the token, where the API wants one; SWITCHYARD_CACERT names its authority, where it speaks TLS.
Without TLS, the token goes only to loopback, or to a node that is written as http://HOST:PORT.
"""

import asyncio
import ipaddress
import itertools
import os
import pathlib
import sys

import grpc

# The protocol file is compiled at each start. A copy of this program needs the folder proto/ in PYTHONPATH.
# It is two levels up in the repository, and one in the Debian package.
sys.path += [str((pathlib.Path(__file__).parent / folder).resolve()) for folder in ("../../proto", "../proto")]
messages, services = grpc.protos_and_services("switchyard/registry/v1/registry.proto")
ADDED, REMOVED = messages.Change.KIND_ADDED, messages.Change.KIND_REMOVED

# Seconds: longer than a node takes to catch up or to give up, and as long as four heartbeats.
SILENCE = 8


class LiveList:
    def __init__(self):
        self.table = {}
        self.cluster_id = self.revision = 0
        # So many times a node has not known the revision.
        self.refusals = 0

    async def run(self, nodes):
        if os.environ.get("SWITCHYARD_TOKEN") and not os.environ.get("SWITCHYARD_CACERT"):
            for node in nodes:
                if not node.startswith("http://") and not is_loopback(node):
                    return f"{node}: the token would be sent in clear: set SWITCHYARD_CACERT, or write http://{node}"
        for node in itertools.cycle(nodes):
            # Every node gets its chance to know the revision before the list starts anew.
            start = 0 if self.refusals >= len(nodes) else self.revision
            print(f"{node}: watching from {start}", file=sys.stderr)
            try:
                async with connect(node) as channel:
                    why = await self.follow(channel, start)
            except asyncio.TimeoutError:
                why = f"silent for {SILENCE} s"
            except grpc.RpcError as error:
                why = error.details()
                if error.code() == grpc.StatusCode.OUT_OF_RANGE:
                    self.refusals += 1
                if error.code() in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED):
                    return f"{node}: {why}"
            print(f"{node}: {why}", file=sys.stderr)
            await asyncio.sleep(0.2)
        return "usage: watch.py HOST:PORT..."

    async def follow(self, channel, start):
        """Follows one node for as long as it is of use, and says why no longer."""
        token = os.environ.get("SWITCHYARD_TOKEN")
        proof = [("authorization", f"Bearer {token}")] if token else []
        watch = services.RegistryStub(channel).Watch(messages.WatchRequest(from_revision=start), metadata=proof)
        snapshot = {} if start == 0 else None
        while (message := await asyncio.wait_for(watch.read(), SILENCE)) is not grpc.aio.EOF:
            is_same_cluster = message.cluster_id == self.cluster_id
            if snapshot is not None:
                if is_same_cluster and message.revision < self.revision:
                    return "its table is older than this list"
                snapshot |= {key(change.component): change.component for change in message.changes}
                # Half a snapshot counts for nothing.
                if not message.snapshot_end:
                    continue
                self.replace(message.revision, snapshot)
                snapshot = None
            elif is_same_cluster:
                for change in message.changes:
                    self.apply(message.revision, change.kind, change.component)
            else:
                self.refusals += 1
                return "the cluster was made anew"
            self.cluster_id, self.revision, self.refusals = message.cluster_id, message.revision, 0
            if message.HasField("heartbeat") and not message.heartbeat.has_quorum:
                return "no quorum: the list may be stale"
        return "the watch has ended"

    def replace(self, revision, new):
        """Reports only what differs, so that a second snapshot doubles nothing."""
        old = dict(self.table)
        for kind, rows, others in (REMOVED, old, new), (ADDED, new, old):
            for name in sorted(rows):
                if others.get(name) != rows[name]:
                    self.apply(revision, kind, rows[name])
        print(revision, "snapshot", flush=True)

    def apply(self, revision, kind, row):
        """Your program goes here."""
        print(revision, "+" if kind == ADDED else "-", row.domain, row.node, row.instance, row.role, flush=True)
        if kind == ADDED:
            self.table[key(row)] = row
        else:
            del self.table[key(row)]


def key(row):
    return row.domain, row.is_subdomain, row.node, row.connection


def is_loopback(node):
    host = node.rpartition(":")[0].strip("[]")
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def connect(node):
    # All components of a node that has died are one message.
    options = [("grpc.max_receive_message_length", -1)]
    if authority := os.environ.get("SWITCHYARD_CACERT"):
        trusted = grpc.ssl_channel_credentials(pathlib.Path(authority).read_bytes())
        return grpc.aio.secure_channel(node, trusted, options)
    return grpc.aio.insecure_channel(node.removeprefix("http://"), options)


if __name__ == "__main__":
    try:
        sys.exit(asyncio.run(LiveList().run(sys.argv[1:])))
    except KeyboardInterrupt:
        pass
