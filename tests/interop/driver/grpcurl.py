"""Calls the Registry service with grpcurl's arguments, and prints the first response. Debian has no grpcurl."""

import argparse
import os
import pathlib
import sys

import grpc
from google.protobuf import json_format

sys.path.append(str(pathlib.Path(__file__).resolve().parents[3] / "proto"))
messages, services = grpc.protos_and_services("switchyard/registry/v1/registry.proto")

parser = argparse.ArgumentParser()
transport = parser.add_mutually_exclusive_group(required=True)
transport.add_argument("-plaintext", action="store_true")
transport.add_argument("-cacert", type=pathlib.Path)
parser.add_argument("-expand-headers", action="store_true")
parser.add_argument("-H", action="append", default=[])
parser.add_argument("-d", default="{}")
parser.add_argument("address")
parser.add_argument("method")
arguments = parser.parse_args()

service, name = arguments.method.split("/")
method = messages.DESCRIPTOR.pool.FindServiceByName(service).methods_by_name[name]
request = json_format.Parse(arguments.d, getattr(messages, method.input_type.name)())
headers = [tuple((os.path.expandvars(it) if arguments.expand_headers else it).split(": ", 1)) for it in arguments.H]
if arguments.cacert:
    channel = grpc.secure_channel(arguments.address, grpc.ssl_channel_credentials(arguments.cacert.read_bytes()))
else:
    channel = grpc.insecure_channel(arguments.address)
with channel:
    response = getattr(services.RegistryStub(channel), name)(request, metadata=headers)
    print(json_format.MessageToJson(next(response) if method.server_streaming else response))
