apiVersion: v2
name: switchyard
description: A cluster of routers for XMPP components (XEP-0114)
type: application
# From Cargo.toml, by deploy/version --sync.
version: 0.5.0
appVersion: 0.5.0
