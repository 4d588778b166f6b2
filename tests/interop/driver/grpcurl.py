"""Calls the Registry service with grpcurl's arguments, and prints the first response. Debian has no grpcurl."""

import argparse
import pathlib
import sys

import grpc
from google.protobuf import json_format

sys.path.append(str(pathlib.Path(__file__).resolve().parents[3] / "proto"))
messages, services = grpc.protos_and_services("switchyard/registry/v1/registry.proto")

parser = argparse.ArgumentParser()
parser.add_argument("-plaintext", action="store_true", required=True)
parser.add_argument("-d", required=True)
parser.add_argument("address")
parser.add_argument("method")
arguments = parser.parse_args()

service, name = arguments.method.split("/")
method = messages.DESCRIPTOR.pool.FindServiceByName(service).methods_by_name[name]
request = json_format.Parse(arguments.d, getattr(messages, method.input_type.name)())
with grpc.insecure_channel(arguments.address) as channel:
    response = getattr(services.RegistryStub(channel), name)(request)
    print(json_format.MessageToJson(next(response) if method.server_streaming else response))
